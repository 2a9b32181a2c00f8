package api

import (
	"context"
	"encoding/json"
	"regexp"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// unauditedField matches the settings whose values the audit log omits, although a service's viewers may see them.
var unauditedField = regexp.MustCompile(`^(revision )?annotation `)

// probeHeaders matches the headers in the text of a probe, and what follows them.
var probeHeaders = regexp.MustCompile(`(?s), header .*`)

// auditChange adds the change that produced d to the audit record of the call in ctx, if that is a record of d's service.
func auditChange(ctx context.Context, d service.Desired) {
	last := d.LastChange()
	if last == nil {
		return
	}
	c := *last
	c.Diff = slices.Clone(c.Diff)
	for i, f := range c.Diff {
		c.Diff[i].Before, c.Diff[i].After = auditedValue(f.Field, f.Before), auditedValue(f.Field, f.After)
	}
	audit.Annotate(ctx, func(r *audit.Record) {
		if r.Service == d.Service {
			r.Change, _ = json.Marshal(c) // it always encodes
		}
	})
}

func auditedValue(field, value string) string {
	if value != "" && unauditedField.MatchString(field) {
		return workload.HiddenText
	}
	return probeHeaders.ReplaceAllLiteralString(value, ", headers "+workload.HiddenText)
}

// auditedChanges completes the changes in audit records, which are written before it is known how they end.
type auditedChanges struct {
	state *state.Reader
	logs  map[string]service.ChangeLog // by service
}

// proto returns r's change, if it has one.
func (a auditedChanges) proto(ctx context.Context, r audit.Record) *fairleadv1.ServiceChange {
	var recorded service.Change
	if json.Unmarshal(r.Change, &recorded) != nil {
		return nil
	}
	log := a.logOf(ctx, r.Service)
	var outcome service.Outcome
	// A deleted service of the same name had the same generations.
	if c := log.Desired.ChangeAt(recorded.Generation, recorded.Kind); c.At.Equal(recorded.At) {
		outcome, _ = log.Outcome(c)
	}
	return changeProto(recorded, outcome)
}

// logOf returns an empty log for a service that cannot be read, so that its audit records can be listed all the same.
func (a auditedChanges) logOf(ctx context.Context, name string) service.ChangeLog {
	if log, ok := a.logs[name]; ok {
		return log
	}
	d, _, desiredErr := a.state.Desired(ctx, name)
	catalog, _, _, catalogErr := records.Get(ctx, a.state.Store, service.KindCatalog, name)
	sagas, sagasErr := a.state.Sagas(ctx, name)
	if desiredErr != nil || catalogErr != nil || sagasErr != nil {
		d = service.Desired{}
	}
	a.logs[name] = service.ChangeLog{Desired: &d, Catalog: &catalog, Sagas: sagas}
	return a.logs[name]
}
