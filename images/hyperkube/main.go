// Hyperkube combines all Kubernetes components in one static binary. The name under which it is called, or its first argument, selects
// the component.
//
// The components share most of their code, so one binary is smaller than six and is read from disk only once.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	// CronJobs can specify a time zone, and the container has no time zone files.
	_ "time/tzdata"

	"github.com/spf13/cobra"
	"k8s.io/component-base/cli"
	"k8s.io/component-base/logs"
	"k8s.io/kubectl/pkg/cmd"
	"k8s.io/kubectl/pkg/cmd/util"

	// Upstream's main packages import these for their side effects: kubectl's authentication plugins, the JSON log format, and the metrics
	// of the Go client and of the build.
	_ "k8s.io/client-go/plugin/pkg/client/auth"
	_ "k8s.io/component-base/logs/json/register"
	_ "k8s.io/component-base/metrics/prometheus/clientgo"
	_ "k8s.io/component-base/metrics/prometheus/version"

	apiserver "k8s.io/kubernetes/cmd/kube-apiserver/app"
	controllermanager "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	proxy "k8s.io/kubernetes/cmd/kube-proxy/app"
	scheduler "k8s.io/kubernetes/cmd/kube-scheduler/app"
	kubelet "k8s.io/kubernetes/cmd/kubelet/app"
)

// components lists the programs in the order of the usage text. Each command is built on demand, because building it registers its
// flags and metrics globally.
var components = []struct {
	name    string
	command func() *cobra.Command
}{
	{"kube-apiserver", apiserver.NewAPIServerCommand},
	{"kube-controller-manager", controllermanager.NewControllerManagerCommand},
	{"kube-proxy", proxy.NewProxyCommand},
	{"kube-scheduler", func() *cobra.Command { return scheduler.NewSchedulerCommand() }},
	{"kubectl", func() *cobra.Command { return cmd.NewDefaultKubectlCommand() }},
	// Passes a plain context, because the kubelet installs the signal handlers itself, and they can be installed only once.
	{"kubelet", func() *cobra.Command { return kubelet.NewKubeletCommand(context.Background()) }},
	{"kinds", kindsCommand},
	{"decode", decodeCommand},
}

func main() {
	// Called through a link that is named after a component, such as /usr/local/bin/kubectl.
	if run, found := find(filepath.Base(os.Args[0])); found {
		os.Exit(run())
	}
	// Called as `hyperkube COMPONENT`. The component's name becomes argv[0], which its usage text and kubectl's plugin lookup depend on.
	if len(os.Args) > 1 {
		if run, found := find(os.Args[1]); found {
			os.Args = os.Args[1:]
			os.Exit(run())
		}
		if os.Args[1] == "-h" || os.Args[1] == "--help" {
			usage(os.Stdout)
			return
		}
		fmt.Fprintf(os.Stderr, "hyperkube: no component %q\n\n", os.Args[1])
	}
	usage(os.Stderr)
	os.Exit(2)
}

// find returns a function that runs the named component and returns its exit code.
func find(name string) (run func() int, found bool) {
	for _, component := range components {
		if component.name != name {
			continue
		}
		if name == "kubectl" {
			// kubectl formats its own errors and chooses its own exit codes.
			return func() int {
				// Plugins and .kuberc files are read before flags are parsed, so the log level is set now. As in upstream's kubectl, an invalid
				// level is reported later, when flags are parsed.
				_, _ = logs.GlogSetter(cmd.GetLogVerbosity(os.Args))
				if err := cli.RunNoErrOutput(component.command()); err != nil {
					util.CheckErr(err)
				}
				return 0
			}, true
		}
		return func() int { return cli.Run(component.command()) }, true
	}
	return nil, false
}

func usage(to io.Writer) {
	fmt.Fprintln(to, "Usage: hyperkube COMPONENT [flags]\n\nComponents:")
	for _, component := range components {
		fmt.Fprintf(to, "  %s\n", component.name)
	}
}
