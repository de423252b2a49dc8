// Runs the conformance tests that have not passed yet, and prints a table by area.
//
// Each run adds a JUnit file to the results directory, also when it is interrupted. These files are
// the only state: the newest result of a test counts.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

var (
	programs   = flag.String("programs", "", "directory with ginkgo and e2e.test")
	resultsDir = flag.String("results", "", "directory for the JUnit files and the table")
	selection  = flag.String("only", "", "file with a part of one test's name on each line (default: all tests)")
	parallel   = flag.Int("parallel", 6, "tests that run at the same time; serial tests always run alone")
)

func main() {
	flag.Parse()
	if err := run(flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "conformance:", err)
		os.Exit(1)
	}
}

func run(suiteArgs []string) error {
	if err := os.MkdirAll(*resultsDir, 0o755); err != nil {
		return err
	}
	tests, err := listTests()
	if err != nil {
		return err
	}
	results, err := readResults(*resultsDir)
	if err != nil {
		return err
	}
	var suiteErr error
	if pending := results.pending(tests); len(pending) > 0 {
		fmt.Printf("Running %d of %d tests.\n", len(pending), len(tests))
		suiteErr = runTests(pending, suiteArgs)
		if results, err = readResults(*resultsDir); err != nil {
			return err
		}
	}
	table := results.table(tests)
	fmt.Print("\n", table)
	if err := os.WriteFile(filepath.Join(*resultsDir, "summary.md"), []byte(table), 0o644); err != nil {
		return err
	}
	if pending := len(results.pending(tests)); pending > 0 {
		return fmt.Errorf("%d tests have not passed; run the same command again to continue", pending)
	}
	return suiteErr
}

// listTests asks the suite for the names of its conformance tests, and applies -only.
func listTests() ([]string, error) {
	dir, err := os.MkdirTemp("", "conformance")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	dryRun := exec.Command(filepath.Join(*programs, "e2e.test"), "--ginkgo.dry-run", `--ginkgo.focus=\[Conformance\]`,
		"--ginkgo.junit-report="+filepath.Join(dir, "all.xml"))
	if output, err := dryRun.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("could not list the tests: %w\n%s", err, output)
	}
	all, err := readResults(dir)
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, errors.New("the suite lists no conformance tests")
	}
	if *selection == "" {
		return all.names(), nil
	}
	text, err := os.ReadFile(*selection)
	if err != nil {
		return nil, err
	}
	return selectTests(all.names(), string(text))
}

func runTests(tests, suiteArgs []string) error {
	args := []string{
		fmt.Sprintf("--procs=%d", min(*parallel, len(tests))), "--timeout=6h", "--no-color", "--silence-skips",
		"--output-dir=" + *resultsDir, "--junit-report=" + time.Now().UTC().Format("junit-20060102-150405.xml"),
	}
	// One anchored expression: Ginkgo matches it against each of the suite's thousands of tests.
	quoted := make([]string, len(tests))
	for i, test := range tests {
		quoted[i] = regexp.QuoteMeta(test)
	}
	args = append(args, "--focus=^Kubernetes e2e suite (?:"+strings.Join(quoted, "|")+")$")
	args = append(args, filepath.Join(*programs, "e2e.test"), "--")
	ginkgo := exec.Command(filepath.Join(*programs, "ginkgo"), append(args, suiteArgs...)...)
	ginkgo.Stdout, ginkgo.Stderr = os.Stdout, os.Stderr
	// Ctrl-C reaches Ginkgo too, which then cleans up and writes its report. Wait for that.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM)
	return ginkgo.Run()
}
