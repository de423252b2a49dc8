// Ktcw-clock keeps the wall clock of a dilated VM at real time, so that certificates, tokens and logs agree with the outside world.
//
// Linux runs all its clocks at one speed, so this program adds the missing time once per real second. The steps are relative: as on any
// other machine, a clock that was set wrongly stays wrong.
package main

import (
	"fmt"
	"log"
	"os"
	"regexp"
	"strconv"
	"syscall"
	"time"
)

const (
	// stepInterval is real time. Dilation::wall_clock_step_s on the host depends on it.
	stepInterval = time.Second
	// saveInterval is cluster time. The TSC's frequency is not known exactly, so the saved reading must be recent.
	saveInterval = time.Minute
	// clockIsSet exists once the clock has been set in this boot.
	clockIsSet = "/run/ktcw-clock-is-set"
	// adjSetOffset is ADJ_SETOFFSET in linux/timex.h.
	adjSetOffset = 0x100
)

func main() {
	log.SetFlags(0)
	factor, err := readNumber("/proc/cmdline", `ktcw\.time_dilation=([1-9]\d*)`)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := os.Stat(clockIsSet); err != nil {
		warn(setAfterBoot(factor))
		warn(os.WriteFile(clockIsSet, nil, 0o644))
	}
	// A stalled disk must not stop the clock.
	due := make(chan struct{}, 1)
	go func() {
		for range due {
			warn(saveReading())
		}
	}()
	log.Fatal(keepUp(time.Duration(factor), due))
}

// keepUp steps the clock, and signals when a reading should be saved. It returns only if it cannot set the clock.
func keepUp(factor time.Duration, due chan<- struct{}) error {
	var saved time.Time
	var missing time.Duration
	for last := time.Now(); ; {
		time.Sleep(stepInterval / factor)
		now := time.Now()
		elapsed := now.Sub(last)
		// Round(0) selects the wall clock. The host sets it after every pause and restore.
		wasSet := (now.Round(0).Sub(last) - elapsed - missing).Abs() > stepInterval/2
		last, missing = now, elapsed*(factor-1)
		if err := step(missing); err != nil {
			return err
		}
		if (wasSet || now.Sub(saved) > saveInterval) && len(due) == 0 {
			due <- struct{}{}
			saved = now
		}
	}
}

func step(by time.Duration) error {
	_, err := syscall.Adjtimex(&syscall.Timex{Modes: adjSetOffset, Time: syscall.NsecToTimeval(by.Nanoseconds())})
	return os.NewSyscallError("adjtimex", err)
}

// readNumber returns the number that the first group of a pattern matches in a file.
func readNumber(path, pattern string) (float64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		return 0, fmt.Errorf("%s does not match %s", path, pattern)
	}
	return strconv.ParseFloat(string(match[1]), 64)
}

func warn(err error) {
	if err != nil {
		log.Print(err)
	}
}
