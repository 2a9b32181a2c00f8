package workload

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// CheckKeepsVolumes refuses a rollback from t to a revision that has no volume where t writes to one. Its program would
// find no data there, and lose what it writes.
func (t Template) CheckKeepsVolumes(earlier Template, revision string) error {
	for _, v := range t.AllVolumes() {
		replaces := func(other VolumeMount) bool { return other.Name == v.Name || other.Path == v.Path }
		if !v.ReadOnly && !slices.ContainsFunc(earlier.AllVolumes(), replaces) {
			return naming.Invalidf("deploy the earlier program instead or, to run without the data, add --to "+revision,
				"cannot roll back: %s does not mount volume %s; nothing was changed", revision, v.Name)
		}
	}
	return nil
}

// LacksMTLSOf reports whether t's instances accept plaintext connections, which those of other refuse.
func (t Template) LacksMTLSOf(other Template) bool { return other.MTLS && !t.ServesMTLS() }

// CheckKeepsMTLS refuses a rollback from t to a revision whose port would be open to any client.
func (t Template) CheckKeepsMTLS(earlier Template, revision string) error {
	if !earlier.LacksMTLSOf(t) {
		return nil
	}
	return naming.Invalidf("deploy the earlier program instead or, to accept plaintext connections again, add --to "+revision,
		"cannot roll back: %s has no mutual TLS; nothing was changed", revision)
}

// Weakens reports whether going from t to earlier would bring back an account, or plaintext.
func (t Template) Weakens(earlier Template) bool {
	return t.GivesUpAccount(earlier) || t.MTLS && !earlier.MTLS
}

func (t Template) GivesUpAccount(earlier Template) bool {
	return earlier.Account() != "" && earlier.Account() != t.Account()
}
