package main

import (
	"encoding/xml"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A result sums up all finished attempts at one test.
type result struct {
	passed   bool // the newest attempt
	failures int
}

// results has an entry for each test that has finished at least once.
type results map[string]result

// Ginkgo writes a test's name as "[It] TEXT [LABEL, LABEL]". Its filters match only TEXT.
var junitName = regexp.MustCompile(`^\[It\] (.*) \[[^\[\]]*\]$`)

// readResults reads all JUnit files of a directory in the order of their names.
func readResults(dir string) (results, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.xml"))
	if err != nil {
		return nil, err
	}
	all := results{}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if err := all.add(data); err != nil {
			return nil, fmt.Errorf("%s is damaged (%w); delete it to run its tests again", file, err)
		}
	}
	return all, nil
}

func (r results) add(junit []byte) error {
	var report struct {
		Cases []struct {
			Name   string `xml:"name,attr"`
			Status string `xml:"status,attr"`
		} `xml:"testsuite>testcase"`
	}
	if err := xml.Unmarshal(junit, &report); err != nil {
		return err
	}
	for _, test := range report.Cases {
		name := junitName.FindStringSubmatch(test.Name)
		if name == nil || slices.Contains([]string{"skipped", "pending", "interrupted"}, test.Status) {
			continue
		}
		entry := r[name[1]]
		if entry.passed = test.Status == "passed"; !entry.passed {
			entry.failures++
		}
		r[name[1]] = entry
	}
	return nil
}

func (r results) names() []string {
	return slices.Sorted(maps.Keys(r))
}

// pending returns the tests that failed or have not run.
func (r results) pending(tests []string) []string {
	return slices.DeleteFunc(slices.Clone(tests), func(test string) bool { return r[test].passed })
}

// table returns a Markdown table by area. Below it are all tests that ever failed, so that a retry hides nothing.
func (r results) table(tests []string) string {
	type counts struct{ passed, failed, notRun int }
	areas := map[string]counts{}
	var notes string
	for _, test := range tests {
		area, _, _ := strings.Cut(strings.TrimPrefix(test, "["), "]")
		result := r[test]
		for _, name := range []string{area, "total"} {
			row := areas[name]
			switch {
			case result.passed:
				row.passed++
			case result.failures > 0:
				row.failed++
			default:
				row.notRun++
			}
			areas[name] = row
		}
		if result.failures > 0 && result.passed {
			notes += fmt.Sprintf("- Passed in attempt %d: %s\n", result.failures+1, test)
		} else if result.failures > 0 {
			notes += fmt.Sprintf("- Failed: %s\n", test)
		}
	}
	text := "| Area                 | Passed | Failed | Not run |\n|----------------------|-------:|-------:|--------:|\n"
	for _, name := range slices.Sorted(maps.Keys(areas)) {
		row := areas[name]
		text += fmt.Sprintf("| %-20s | %6d | %6d | %7d |\n", name, row.passed, row.failed, row.notRun)
	}
	return text + "\n" + notes
}

// selectTests returns one test for each line. A line must match exactly one, so that a renamed test is noticed.
func selectTests(tests []string, lines string) ([]string, error) {
	var selected []string
	for line := range strings.Lines(lines) {
		if line = strings.TrimSpace(line); line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		matches := slices.DeleteFunc(slices.Clone(tests), func(test string) bool { return !strings.Contains(test, line) })
		if len(matches) != 1 {
			return nil, fmt.Errorf("%q matches %d tests instead of one", line, len(matches))
		}
		selected = append(selected, matches[0])
	}
	return selected, nil
}
