package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

var tests = []string{"[sig-a] one", "[sig-a] two", "[sig-b] three", "[sig-b] four"}

func addRun(t *testing.T, all results, statuses ...string) {
	junit := `<testsuites><testsuite><testcase name="[SynchronizedBeforeSuite]" status="passed"/>`
	for i, status := range statuses {
		junit += fmt.Sprintf(`<testcase name="[It] %s [sig-x, Conformance]" status="%s"/>`, tests[i], status)
	}
	if err := all.add([]byte(junit + "</testsuite></testsuites>")); err != nil {
		t.Fatal(err)
	}
}

func TestAnInterruptedRunContinuesAndKeepsItsFailures(t *testing.T) {
	all := results{}
	addRun(t, all, "passed", "failed", "interrupted", "skipped")
	if pending := all.pending(tests); !slices.Equal(pending, tests[1:]) {
		t.Fatal(pending)
	}
	addRun(t, all, "skipped", "passed", "timedout", "skipped")
	table := strings.Join(strings.Fields(all.table(tests)), " ")
	for _, part := range []string{"sig-a | 2 | 0 | 0", "total | 2 | 1 | 1", "attempt 2: [sig-a] two", "Failed: [sig-b] three"} {
		if !strings.Contains(table, part) {
			t.Errorf("%q is not in %s", part, table)
		}
	}
}

func TestALineSelectsExactlyOneTest(t *testing.T) {
	if selected, err := selectTests(tests, "# comment\n\ntwo\n"); err != nil || !slices.Equal(selected, tests[1:2]) {
		t.Error(selected, err)
	}
	for _, line := range []string{"sig-a", "five"} {
		if _, err := selectTests(tests, line); err == nil {
			t.Errorf("%q was accepted", line)
		}
	}
}
