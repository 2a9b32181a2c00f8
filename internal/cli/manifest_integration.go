package cli

import (
	"context"
	"fmt"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

const resultUnchanged = "unchanged"

// setIntegration stores or only validates x. It returns created, updated or unchanged.
func (inv *invocation) setIntegration(cl *client, x manifest.Integration, dryRun, force bool) (result string, err error) {
	switch spec := x.Spec.(type) {
	case *fairleadv1.SourceSpec:
		result, err = resultOf(inv, cl.SetSource, &fairleadv1.SetSourceRequest{Name: x.Name, Spec: spec, DryRun: dryRun, Force: force})
	case *fairleadv1.ExternalServiceSpec:
		result, err = resultOf(inv, cl.SetServiceSources, &fairleadv1.SetServiceSourcesRequest{Service: x.Name, Sources: spec.GetSources(), DryRun: dryRun})
	case *fairleadv1.SinkSpec:
		result, err = resultOf(inv, cl.SetSink, &fairleadv1.SetSinkRequest{Name: x.Name, Spec: spec, DryRun: dryRun})
	case *fairleadv1.AlertReceiverSpec:
		result, err = resultOf(inv, cl.alerts.SetAlertReceiver, &fairleadv1.SetAlertReceiverRequest{Name: x.Name, Spec: spec, DryRun: dryRun})
	case *fairleadv1.BindingSpec:
		result, err = resultOf(inv, cl.bindings.SetBinding, &fairleadv1.SetBindingRequest{Name: x.Name, Spec: spec, DryRun: dryRun})
	case *fairleadv1.ExportSpec:
		result, err = resultOf(inv, cl.peering.SetExport, &fairleadv1.SetExportRequest{Service: x.Name, Spec: spec, DryRun: dryRun})
	case *fairleadv1.DisruptionBudget:
		result, err = resultOf(inv, cl.SetDisruptionBudget, &fairleadv1.SetDisruptionBudgetRequest{Service: x.Name, Budget: spec, DryRun: dryRun})
	case *fairleadv1.FailoverPolicy:
		result, err = resultOf(inv, cl.SetFailover, &fairleadv1.SetFailoverRequest{Service: x.Name, Failover: spec, DryRun: dryRun})
	}
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", x.Kind, x.Name, err)
	}
	return result, nil
}

func resultOf[Req, Resp any](inv *invocation, call func(context.Context, *Req) (*Resp, error), req *Req) (string, error) {
	resp, err := call(inv.ctx, req)
	if err != nil {
		return "", apiError(err)
	}
	return any(resp).(interface{ GetResult() string }).GetResult(), nil
}

// checkIntegrations has the control plane validate the integrations, and returns those that would
// change. Their fields are not compared, because some are credentials.
func (set manifestSet) checkIntegrations(c *invocation, cl *client) (diffs []manifest.Difference, _ error) {
	sources := map[string]bool{} // those in the file come first
	for _, x := range set.integrations {
		sources[x.Name] = sources[x.Name] || x.Kind == "Source"
		if spec, ok := x.Spec.(*fairleadv1.ExternalServiceSpec); ok {
			if err := c.checkSourcesExist(cl, spec.GetSources(), sources); err != nil {
				return nil, fmt.Errorf("%s %s: %w", x.Kind, x.Name, err)
			}
		}
		result, err := c.setIntegration(cl, x, true, set.force)
		if err != nil {
			return nil, err
		}
		if result != resultUnchanged {
			diffs = append(diffs, manifest.Difference{Service: x.Name, Field: x.Kind, Desired: result})
		}
	}
	return diffs, nil
}

// checkSourcesExist returns an error if one of the names is neither in inFile nor a stored source.
func (inv *invocation) checkSourcesExist(cl *client, names []string, inFile map[string]bool) error {
	resp, err := cl.ListSources(inv.ctx, &fairleadv1.ListSourcesRequest{})
	if err != nil {
		return apiError(err)
	}
	stored := map[string]bool{}
	for _, s := range resp.GetSources() {
		stored[s.GetName()] = true
	}
	for _, name := range names {
		if !stored[name] && !inFile[name] {
			return errcode.New(errcode.Invalid, "add a Source to the file, or run: fairlead source add", "source %q not found", name)
		}
	}
	return nil
}

// applyIntegrations stores either the integrations that need their service to exist, or the others.
func (set manifestSet) applyIntegrations(c *invocation, cl *client, afterServices bool) (written bool, _ error) {
	for _, x := range set.integrations {
		if needsService := x.Kind == "DisruptionBudget" || x.Kind == "Export" || x.Kind == "FailoverPolicy"; needsService != afterServices {
			continue
		}
		result, err := c.setIntegration(cl, x, false, set.force)
		if err != nil {
			return written, err
		}
		written = written || result != resultUnchanged
		fmt.Fprintln(c.env.Stderr, x.Kind, x.Name, result)
	}
	return written, nil
}
