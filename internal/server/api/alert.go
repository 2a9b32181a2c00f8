package api

import (
	"context"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/server/alerting"
)

// alertAPI serves the RPCs that list alerts and manage their receivers.
type alertAPI struct {
	alerts *alerting.Manager
	health *healthReader
}

func (a *alertAPI) ListAlerts(ctx context.Context, req *fairleadv1.ListAlertsRequest) (*fairleadv1.ListAlertsResponse, error) {
	name := req.GetService()
	all, err := a.alerts.List(ctx, name)
	own := func(s alerting.Status) bool { return s.Service == name }
	if err == nil && name != "" && !slices.ContainsFunc(all, own) { // a misspelled name must not look healthy
		if err := a.health.checkServiceExists(ctx, name); errcode.CodeOf(err) == errcode.NotFound {
			return nil, err
		}
	}
	return &fairleadv1.ListAlertsResponse{Alerts: convertAll(all, alertProto)}, err
}

func (a *alertAPI) SetAlertReceiver(ctx context.Context, req *fairleadv1.SetAlertReceiverRequest) (*fairleadv1.SetAlertReceiverResponse, error) {
	result, err := a.alerts.SetReceiver(ctx, req.GetName(), req.GetSpec(), alerting.SetOptions{By: authenticatedName(ctx), DryRun: req.GetDryRun()})
	return &fairleadv1.SetAlertReceiverResponse{Result: result}, err
}

func (a *alertAPI) DeleteAlertReceiver(ctx context.Context, req *fairleadv1.DeleteAlertReceiverRequest) (*fairleadv1.DeleteAlertReceiverResponse, error) {
	return &fairleadv1.DeleteAlertReceiverResponse{}, a.alerts.DeleteReceiver(ctx, req.GetName())
}

func (a *alertAPI) ListAlertReceivers(ctx context.Context, _ *fairleadv1.ListAlertReceiversRequest) (*fairleadv1.ListAlertReceiversResponse, error) {
	all, err := a.alerts.Receivers(ctx)
	return &fairleadv1.ListAlertReceiversResponse{Receivers: convertAll(all, alertReceiverProto)}, err
}

func (a *alertAPI) TestAlertReceiver(ctx context.Context, req *fairleadv1.TestAlertReceiverRequest) (*fairleadv1.TestAlertReceiverResponse, error) {
	results, err := a.alerts.TestReceiver(ctx, req.GetName())
	return &fairleadv1.TestAlertReceiverResponse{Endpoints: convertAll(results, alertEndpointProto)}, err
}

func alertProto(s alerting.Status) *fairleadv1.Alert {
	out := &fairleadv1.Alert{
		Id: s.ID(), Reason: string(s.Reason), Service: s.Service, Owner: s.Owner, Severity: string(s.Severity()), State: "pending",
		Since: timestampProto(s.Since), Message: s.Message, Details: s.Details, History: s.History,
	}
	if s.Firing {
		out.State = "firing"
	}
	for _, d := range s.Deliveries {
		out.Deliveries = append(out.Deliveries, &fairleadv1.AlertDelivery{Receiver: d.Receiver, State: d.State})
	}
	return out
}

func alertReceiverProto(r alerting.ReceiverStatus) *fairleadv1.AlertReceiver {
	return &fairleadv1.AlertReceiver{
		Name: r.Name, Type: r.Type, Owners: r.Owners, UpdatedBy: r.UpdatedBy, Endpoints: convertAll(r.Endpoints, alertEndpointProto),
	}
}

func alertEndpointProto(e alerting.EndpointStatus) *fairleadv1.AlertEndpoint {
	return &fairleadv1.AlertEndpoint{
		Address: e.Address, Error: e.Error, Queued: wire.ClampInt32(e.Queued),
		FailingSince: timestampProto(e.FailingSince), LastSuccess: timestampProto(e.LastSuccess),
	}
}
