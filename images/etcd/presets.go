package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

const endpointsVariable = "ETCDCTL_ENDPOINTS"

// yieldToOptions makes the variables that ktcw-vm presets behave like defaults. etcdctl itself refuses an option whose variable is
// set too, and `snapshot save` with several endpoints, so the commands of etcd's and Kubernetes' documentation would fail.
func yieldToOptions(args []string) {
	presets := os.Environ()
	for _, variable := range overriddenVariables(args) {
		os.Unsetenv(variable)
	}
	if endpoints := strings.Split(os.Getenv(endpointsVariable), ","); len(endpoints) > 1 && savesSnapshot(args) {
		endpoint := endpoints[max(0, slices.IndexFunc(endpoints, func(endpoint string) bool { return isCurrent(endpoint, presets) }))]
		fmt.Fprintf(os.Stderr, "A snapshot comes from one member; using %s. To choose another: --endpoints\n", endpoint)
		os.Setenv(endpointsVariable, endpoint)
	}
}

// overriddenVariables returns the variable of each long option, such as ETCDCTL_DIAL_TIMEOUT for --dial-timeout.
func overriddenVariables(args []string) []string {
	var variables []string
	for _, arg := range args {
		if arg == "--" {
			break
		}
		if option, isOption := strings.CutPrefix(arg, "--"); isOption {
			name, _, _ := strings.Cut(option, "=")
			variables = append(variables, "ETCDCTL_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_")))
		}
	}
	return variables
}

// savesSnapshot allows options before and between the two words.
func savesSnapshot(args []string) bool {
	at := slices.Index(args, "snapshot")
	isDataCommand := func(arg string) bool {
		return slices.Contains([]string{"put", "get", "del", "watch", "lock", "elect"}, arg)
	}
	return at >= 0 && slices.Contains(args[at:], "save") && !slices.ContainsFunc(args[:at], isDataCommand)
}

// isCurrent reports whether a member answers a linearizable read. One that is cut off from the others would give an outdated snapshot.
func isCurrent(endpoint string, presets []string) bool {
	program, err := os.Executable()
	if err != nil {
		return false
	}
	read := exec.Cmd{Path: program, Args: []string{"etcdctl", "get", "health", "--endpoints", endpoint}, Env: presets}
	return read.Run() == nil
}
