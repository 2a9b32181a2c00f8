package engine

import (
	"context"
	"errors"

	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// callerRules is an immutable copy of the settings that decide who may resolve each name.
type callerRules struct {
	mode     authz.Mode
	policies map[string]policy.Policy
}

// LoadDefaultAccess reads the region's mode for services that list no callers. version is 0 if none is
// stored.
func LoadDefaultAccess(ctx context.Context, st store.Getter) (mode authz.Mode, version uint64, err error) {
	d, err := st.Get(ctx, store.Key{Kind: authz.KindMode.Name, Name: authz.ModeRecordName})
	if errors.Is(err, store.ErrNotFound) {
		return authz.Allow, 0, nil
	}
	return authz.DecodeMode(d.Body), d.Version, err
}

// AllowedCallers returns the list that a view with this name has or would have, whether or not the
// service exists. loaded is false until this replica has been the leader. It takes no lock, so a view's
// consumer may call it.
func (e *Engine) AllowedCallers(service string) (list []string, loaded bool) {
	r := e.callerRules.Load()
	if r == nil {
		return nil, false
	}
	return r.mode.Publish(r.policies[service].AllowedCallers), true
}

// recordGatewayUse records that a gateway sends requests to a service in report mode. Default deny
// affects those requests if the service is cluster-local.
func (r *ClientReceiver) recordGatewayUse(service string, list []string) {
	if record := r.engine.cfg.OnUnlisted; record != nil && r.id.gateway != "" && authz.IsReporting(list) {
		record(authz.Use{Service: service, Caller: r.identity.String(), Anonymous: true})
	}
}
