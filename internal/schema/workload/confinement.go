package workload

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// IsolationHint lists the remedies for [NotIsolatedError].
const IsolationHint = "run the host as root without --no-isolate, deploy an image, " +
	"or start the host with --trust-deployers to give every deployer its files and keys"

// NotIsolatedError is the refusal to run code that no administrator chose as the user of the named host.
func NotIsolatedError(host string) error {
	return naming.Invalidf(IsolationHint,
		"the process would run as the user of host %s, and could read its keys, so only an administrator may choose its code", host)
}

// HostChoosesUser reports whether t's instances are processes that run as the host's own user unless it isolates them.
func (t Template) HostChoosesUser() bool { return !t.IsContainer() && t.User == "" }

func (t Template) LimitsProcesses() bool {
	return t.Resources.MaxProcesses > 0 || slices.ContainsFunc(t.Sidecars, func(s Sidecar) bool { return s.Resources.MaxProcesses > 0 })
}
