package api

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// failoverPolicies checks and describes the failover field of services' policies.
type failoverPolicies struct {
	region   string
	settings *settingsStore
	describe func(service string, p policy.Policy) []alert.Alert // may be nil
}

func (fp failoverPolicies) check(f *policy.Failover) error {
	if err := f.Validate(); err != nil {
		return errcode.New(errcode.Invalid, policyHint, "invalid policy: %w", err)
	}
	return f.CheckRegion(fp.region)
}

// conditions returns how a service's requests are divided between regions under its stored policy.
func (fp failoverPolicies) conditions(ctx context.Context, name string) []alert.Alert {
	if fp.describe == nil || fp.region == "" {
		return nil
	}
	p, err := fp.settings.Policy(ctx, name)
	if err != nil { // the access condition reports a corrupt policy
		return nil
	}
	return fp.describe(name, p)
}
