package alerting

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

const (
	// testTimeout fits in the time that a standby allows for a forwarded request.
	testTimeout = 6 * time.Second
)

// Apply implements [resource.Handler]. It does not contact the receiver.
func (m *Manager) Apply(ctx context.Context, c *resource.Change[*pb.AlertReceiverSpec]) error {
	isNew := func(url string) bool { return !slices.Contains(c.Old.GetAlertmanager().GetUrls(), url) }
	moved := slices.ContainsFunc(c.New.GetAlertmanager().GetUrls(), isNew) || c.New.GetEmail().GetServer() != c.Old.GetEmail().GetServer()
	if c.KeepsCredential && moved {
		return errcode.New(errcode.Invalid, "give the password or bearer token again",
			"a stored credential cannot be sent to a new URL or server").WithReason(resource.ReasonCredentialMissing)
	}
	return cmp.Or(c.CheckDNSLabel(), validate(c.New), m.Delete(ctx, c))
}

// Delete implements [resource.Deleter]. The alerts that are firing at the receiver are not resolved.
func (m *Manager) Delete(ctx context.Context, _ *resource.Change[*pb.AlertReceiverSpec]) error {
	if t := m.term.Load(); t != nil {
		t.leader.Tables().OnCommit(ctx, t.applyReceivers)
	}
	return nil
}

// ReportStatus implements [resource.Reporter].
func (m *Manager) ReportStatus(_ context.Context, spec *pb.AlertReceiverSpec, r *pb.Resource) error {
	status := &pb.AlertReceiverStatus{Type: typeOf(spec)}
	t := m.term.Load()
	if apikind.SetStatus(r, status); t == nil {
		r.State = pb.Resource_STATE_PROGRESSING
	}
	for _, s := range t.receivers() {
		for _, e := range s.Endpoints {
			if s.Name != r.GetName() {
				break
			}
			status.Endpoints = append(status.Endpoints, &pb.AlertEndpoint{
				Address: e.Address, Error: e.Error, Queued: wire.ClampInt32(e.Queued),
				FailingSince: wire.TimestampProto(e.FailingSince), LastSuccess: wire.TimestampProto(e.LastSuccess),
			})
			if e.Error != "" {
				r.State = pb.Resource_STATE_FAILING
				r.Problems = append(r.Problems, &pb.IntegrationProblem{
					Reason: string(condition.AlertReceiverFailing.Reason), Subject: e.Address, Message: e.Error, Since: wire.TimestampProto(e.FailingSince),
				})
			}
		}
	}
	return nil
}

// TestAlertReceiver sends an informational alert to each of a receiver's endpoints, once.
func (m *Manager) TestAlertReceiver(ctx context.Context, req *pb.TestAlertReceiverRequest) (*pb.TestAlertReceiverResponse, error) {
	name := req.GetName()
	t, err := m.leading(ctx)
	if err != nil {
		return nil, err
	}
	row := table.Get(t.leader.Snapshot(), KindReceiver, name)
	if !row.Exists() {
		return nil, resource.NotFound[*pb.AlertReceiverSpec](name)
	}
	r := newReceiver(m.cfg, row)
	defer r.closeConnections()
	a := Alert{Alert: condition.TestAlert.Raise("This is a test of receiver {receiver}.", name), Owner: DefaultOwner}
	if a.Since = time.Now(); len(r.Owners) > 0 {
		a.Owner = r.Owners[0]
	}
	n := notification{Alert: a, phase: "test", episode: &episode{name: ulid.Make().String()}}
	if r.Type == typeAlertmanager {
		n.endsAt = a.Since.Add(2 * time.Minute) // longer than Alertmanager's default group_wait
	}
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	results := make([]*pb.AlertEndpoint, len(r.Addresses))
	var requests sync.WaitGroup
	for i, address := range r.Addresses {
		requests.Go(func() {
			results[i] = &pb.AlertEndpoint{Address: address}
			if err := r.send(ctx, i, []notification{n}); err != nil {
				results[i].Error = err.Error()
			}
		})
	}
	requests.Wait()
	return &pb.TestAlertReceiverResponse{Endpoints: results}, nil
}

// API serves AlertAPIService.
type API struct {
	*Manager
	// CheckService returns an errcode.NotFound error if there is no such service.
	CheckService func(ctx context.Context, name string) error
	// ReadsCluster reports whether the caller may see the origins of alerts.
	ReadsCluster func(ctx context.Context) bool
}

// ListAlerts returns the result of [Manager.List].
func (a API) ListAlerts(ctx context.Context, req *pb.ListAlertsRequest) (*pb.ListAlertsResponse, error) {
	name := req.GetService()
	all, err := a.List(ctx, name)
	own := func(s Status) bool { return s.Service == name }
	if err == nil && name != "" && !slices.ContainsFunc(all, own) { // a misspelled name must not look healthy
		if err := a.CheckService(ctx, name); errcode.CodeOf(err) == errcode.NotFound {
			return nil, err
		}
	}
	if a.ReadsCluster(ctx) {
		for i, s := range all {
			all[i].Alert.Alert = s.WithOrigin()
		}
	}
	return &pb.ListAlertsResponse{Alerts: wire.MapSlice(all, alertProto)}, err
}

func alertProto(s Status) *pb.Alert {
	out := &pb.Alert{
		Id: s.ID(), Reason: string(s.Reason), Service: s.Service, Owner: s.Owner, Severity: string(s.Severity()), State: "pending",
		Since: wire.TimestampProto(s.Since), Message: s.Message, Details: s.Details, History: s.History,
		Actions: wire.ActionsProto(s.Note()), Deliveries: s.Deliveries, CoveredBy: s.CoveredBy,
	}
	if s.Firing {
		out.State = "firing"
	}
	return out
}
