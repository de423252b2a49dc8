package main

import (
	"fmt"
	"math"
	"os"
	"syscall"
	"time"
)

const readingFile = "/var/lib/ktcw-clock"

// A reading is the state of three clocks at one moment.
type reading struct {
	// rtc is Unix time in whole seconds. It is correct when QEMU starts, and then runs at cluster time, so it falls behind.
	rtc float64
	// tsc counts cycles since the VM was powered on. QEMU does not reset it at a reboot.
	tsc float64
	// wall is Unix time in seconds.
	wall float64
}

func readTSC() uint64

func read() (reading, error) {
	rtc, err := readNumber("/sys/class/rtc/rtc0/since_epoch", `(\d+)`)
	return reading{rtc, float64(readTSC()), float64(time.Now().UnixMilli()) / 1e3}, err
}

// realTime returns the correct Unix time after a boot. hz is the number of TSC cycles in a second of cluster time.
func realTime(saved, now reading, hz, factor float64) float64 {
	// If the RTC and the TSC have advanced equally, the VM has rebooted without losing power.
	if elapsed := (now.tsc - saved.tsc) / hz; elapsed > 0 && math.Abs(now.rtc-saved.rtc-elapsed) < 2 {
		return saved.wall + elapsed*factor
	}
	return now.rtc + 0.5 + now.tsc/hz*(factor-1)
}

// setAfterBoot corrects the wall clock, which the kernel has copied from the RTC.
func setAfterBoot(factor float64) error {
	mhz, err := readNumber("/proc/cpuinfo", `cpu MHz\s*: ([\d.]+)`)
	if err != nil {
		return err
	}
	saved := loadReading()
	now, err := read()
	if err != nil {
		return err
	}
	return step(time.Duration((realTime(saved, now, mhz*1e6, factor) - now.wall) * float64(time.Second)))
}

// loadReading returns zeros if the file is missing or damaged. They look like a loss of power.
func loadReading() (saved reading) {
	text, _ := os.ReadFile(readingFile)
	if _, err := fmt.Sscan(string(text), &saved.rtc, &saved.tsc, &saved.wall); err != nil {
		return reading{}
	}
	return saved
}

// saveReading overwrites one sector in place, so a crash leaves either the old or the new reading.
func saveReading() error {
	now, err := read()
	if err != nil {
		return err
	}
	file, err := os.OpenFile(readingFile, os.O_WRONLY|os.O_CREATE|syscall.O_DSYNC, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = fmt.Fprintf(file, "%20.0f %20.0f %20.3f\n", now.rtc, now.tsc, now.wall)
	return err
}
