package service

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const maxDependencies = 100

// CheckApplication returns an error unless the named workload can belong to the application, which may be empty.
func CheckApplication(name, application string) error {
	switch {
	case application == "":
	case !naming.IsDNSLabel(application):
		return naming.Invalidf("use lower-case letters, digits and single dashes, e.g. shop", "invalid application name %.80q", application)
	case name != application && !strings.HasPrefix(name, application+"-"):
		return naming.Invalidf("name it "+application+"-"+name, "the names of the workloads of application %s must begin with %[1]s-", application)
	}
	return nil
}

// NormalizeDependencies returns the full names of a workload's dependencies, sorted and without duplicates.
func NormalizeDependencies(name, application string, dependencies []string) (out []string, _ error) {
	switch {
	case len(dependencies) > 0 && application == "":
		return nil, naming.Invalidf("set its application, or remove the dependencies", "%s has dependencies, but belongs to no application", name)
	case len(dependencies) > maxDependencies:
		return nil, naming.Invalidf("", "too many dependencies: %d (the limit is %d)", len(dependencies), maxDependencies)
	}
	for _, d := range dependencies {
		if d = application + "-" + strings.TrimPrefix(d, application+"-"); d == name {
			return nil, naming.Invalidf("remove the dependency", "%s cannot depend on itself", name)
		} else if err := naming.CheckServiceName(d); err != nil {
			return nil, err
		}
		out = append(out, d)
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}
