package authz

import (
	"slices"
	"strings"
)

// RoleNamespace is the role under which a list allows the pods of a Kubernetes namespace. No certificate has it: a
// pod is a workload of its node's agent, and its name is NAMESPACE.SERVICE_ACCOUNT.
const RoleNamespace = "namespace"

// entry is a parsed element of a list of callers. Its name may be *, and its workload may end with that.
type entry Caller

func parseEntry(text string) entry {
	e := entry(ParseCaller(text))
	switch {
	case e.Role == RoleNamespace:
		return entry{Role: RoleAgent, Name: "*", Workload: e.Name + ".*"}
	case e.Workload == "":
		e.Workload = "*"
	}
	return e
}

// includes reports whether e allows c. If e has a wildcard, so may c.
func (e entry) includes(c Caller) bool {
	return e.Role == c.Role && matches(e.Name, c.Name) && matches(e.Workload, c.Workload)
}

func matches(pattern, name string) bool {
	if prefix, isWildcard := strings.CutSuffix(pattern, "*"); isWildcard {
		return strings.HasPrefix(name, prefix)
	}
	return name == pattern
}

// NamedIn reports whether a list allows c itself. Unlike [Check], it exempts no role, and an entry for one of an
// agent's workloads does not stand for the agent.
func (c Caller) NamedIn(list []string) bool {
	return slices.ContainsFunc(list, func(text string) bool { return text == Everyone || parseEntry(text).includes(c) })
}

// Nobody is an entry that matches no caller. It keeps a list from being empty, which would allow everyone.
const Nobody = "default/nobody"

// Narrow returns a published list that allows only those of its callers that each of the other lists names. It keeps no
// entry for a single workload or namespace, because [Check] would take that for the whole agent.
func Narrow(published []string, others ...[]string) []string {
	if !IsOpen(published) {
		others = append(slices.Clip(others), published)
	}
	var common []string
	for _, text := range slices.Concat(others...) {
		e := parseEntry(text)
		excludes := func(list []string) bool { return !Caller(e).NamedIn(list) }
		isCaller := text != Everyone && text != denyEntry
		if isCaller && e.Workload == "*" && !slices.ContainsFunc(others, excludes) {
			common = append(common, text)
		}
	}
	slices.Sort(common)
	common = slices.Compact(common)
	switch {
	case IsConcealed(published):
		return append(common, denyEntry)
	case len(common) == 0:
		return []string{Nobody}
	}
	return common
}
