package main

import (
	"slices"
	"strings"
	"testing"
)

func TestAnOptionOverridesItsVariable(t *testing.T) {
	got := overriddenVariables(strings.Fields("--endpoints=a --dial-timeout 2s put -w json -- --key"))
	if want := []string{"ETCDCTL_ENDPOINTS", "ETCDCTL_DIAL_TIMEOUT"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlySnapshotSaveGetsOneEndpoint(t *testing.T) {
	for line, want := range map[string]bool{
		"snapshot save a.db":                         true,
		"--cacert ca.pem snapshot --debug save a.db": true,
		"put snapshot save":                          false,
		"endpoint status":                            false,
	} {
		if savesSnapshot(strings.Fields(line)) != want {
			t.Errorf("%s: want %v", line, want)
		}
	}
}
