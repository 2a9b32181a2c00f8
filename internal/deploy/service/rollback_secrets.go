package service

import (
	"cmp"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// A revision's secrets never change. If they have been rotated since, a rollback therefore deploys a copy of the
// revision that has the current values.

// Renewal is an earlier template with the current versions of its secrets.
type Renewal struct {
	Template workload.Template
	Secrets  []string // those that have changed; if there are none, the rollback needs no copy
}

// Repeats reports whether the renewed template is t, so that a rollback from t would change nothing.
func (r Renewal) Repeats(t workload.Template) bool {
	t.Metadata.Name = r.Template.Metadata.Name
	return len(r.Secrets) > 0 && r.Template.Equal(t)
}

// OldSecretsHint names the choice that a rollback needs if it cannot use the current values.
const OldSecretsHint = "to return to the earlier values too, add --old-secrets"

// OnlySecretsError says that a rollback of a workload or application would change nothing.
func OnlySecretsError(name string, secrets []string) error {
	return naming.Invalidf(OldSecretsHint, "the last release of %s changed only the value of %s, and a rollback keeps the current values; nothing was changed",
		name, strings.Join(secrets, " and "))
}

// position orders revisions for rollbacks, in which a copy stands where its original does.
func (r Revision) position() int32 { return cmp.Or(r.CopyOf, r.Number) }

// WithRenewal turns d, which is the result of [Rollback] from before to the named revision, into the deploy of a copy.
// That gets all traffic at once, and does not return to the release that it replaces.
func (d Desired) WithRenewal(r Renewal, before Desired, revision string, revs []Revision) Desired {
	if len(r.Secrets) == 0 {
		return d
	}
	original, _ := findRevision(revs, revision)
	d.Template, d.CopyOf = r.Template.Clone(), original.position()
	d.Template.Metadata.Name = "" // a name belongs to one revision
	d.Traffic = unpinned(d.Traffic, revision)
	d.ChangeIndex = before.ChangeIndex.with(changeRules[ChangeDeploy], before.Generation)
	d.StrategyOverride = Strategy{Immediate: true, AutoRollback: new(false)}
	return d
}

// CheckRenewal returns an error if a rollback with r would leave the service as it is.
func (c Catalog) CheckRenewal(r Renewal, revs []Revision) error {
	if serving := c.NewestServing(revs); r.Repeats(serving.Template) {
		return OnlySecretsError(serving.Service, r.Secrets)
	}
	return nil
}

// Replaces reports whether a rollback to the chosen revision takes traffic from another. If not, it only cancels a deploy.
func (choice RollbackChoice) Replaces(c Catalog) bool { return !c.sendsAllTrafficTo(choice.Revision) }
