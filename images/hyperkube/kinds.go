package main

import (
	"encoding/json"
	"os"

	"github.com/spf13/cobra"
	extensions "k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/version"
	build "k8s.io/component-base/version"
	aggregator "k8s.io/kube-aggregator/pkg/apiserver/scheme"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
)

// schemes know all built-in kinds. The API server consists of three servers, and each has its own scheme.
var schemes = []*runtime.Scheme{legacyscheme.Scheme, extensions.Scheme, aggregator.Scheme}

// kind is a type of object that the API server can decode.
type kind struct {
	APIVersion string `json:"api_version"`
	Kind       string `json:"kind"`
	Resource   string `json:"resource"`
	// The API server still reads such objects from etcd, but no longer serves this version.
	Removed bool `json:"removed"`
}

// kindsCommand lets `ktcw-vm upgrade` compare the APIs of two releases without starting them.
func kindsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "kinds",
		Short: "Print the built-in kinds of this release as JSON",
		RunE: func(*cobra.Command, []string) error {
			return json.NewEncoder(os.Stdout).Encode(kinds(version.MustParse(build.Get().GitVersion)))
		},
	}
}

func kinds(release *version.Version) (all []kind) {
	for _, scheme := range schemes {
		for name := range scheme.AllKnownTypes() {
			object, err := scheme.New(name)
			if err != nil || name.Version == runtime.APIVersionInternal {
				continue
			}
			resource, _ := meta.UnsafeGuessKindToResource(name)
			all = append(all, kind{name.GroupVersion().String(), name.Kind, resource.Resource, isRemoved(object, release)})
		}
	}
	return all
}

// isRemoved applies the API server's own rule: alpha and beta types declare the release in which they are no longer served.
func isRemoved(object runtime.Object, release *version.Version) bool {
	lifecycle, ok := object.(interface{ APILifecycleRemoved() (major, minor int) })
	if !ok {
		return false
	}
	major, minor := lifecycle.APILifecycleRemoved()
	return major > 0 && release.AtLeast(version.MajorMinor(uint(major), uint(minor)))
}
