package main

import "testing"

// The VM was first powered on at 1000, with a factor of 8 and 100 cycles per second of cluster time.
func TestRealTime(t *testing.T) {
	saved := reading{rtc: 1010, tsc: 1000, wall: 1080}
	for _, c := range []struct {
		name       string
		saved, now reading
		want       float64
	}{
		{"first boot", reading{}, reading{rtc: 1005, tsc: 500}, 1040.5},
		{"reboot", saved, reading{rtc: 1030, tsc: 3000}, 1240},
		{"reboot after a restore at 9000", reading{9001, 1100, 9008}, reading{rtc: 9011, tsc: 2100}, 9088},
		{"power-on at 1100", saved, reading{rtc: 1105, tsc: 500}, 1140.5},
		{"power-on at 1100 and a slow boot", saved, reading{rtc: 1120, tsc: 2000}, 1260.5},
	} {
		if got := realTime(c.saved, c.now, 100, 8); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
