package alerting

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

const (
	reasonTest alert.Reason = "TestAlert"
	// testTimeout fits in the time that a standby allows for a forwarded request.
	testTimeout = 6 * time.Second
)

// SetOptions modifies [Manager.SetReceiver].
type SetOptions struct {
	By     string
	DryRun bool
}

// SetReceiver stores a receiver without contacting it. It returns created, updated or unchanged.
func (m *Manager) SetReceiver(ctx context.Context, name string, spec *pb.AlertReceiverSpec, o SetOptions) (result string, err error) {
	rec, err := newRecord(name, spec)
	if err != nil {
		return "", err
	}
	t, err := m.leading(ctx)
	if err != nil {
		return "", err
	}
	result, w := "created", store.Write{Key: receiverKey(name)}
	if old, err := m.getReceiver(ctx, name); err == nil {
		if oldSpec, err := old.openSpec(); err == nil && proto.Equal(oldSpec, spec) {
			return "unchanged", nil
		}
		result, w.Expect = "updated", old.version
	} else if !errors.Is(err, errcode.NotFound) {
		return "", err
	}
	if o.DryRun {
		return result, nil
	}
	rec.By = o.By
	// Sealing may store the key's ID, which is not this request's transaction.
	if w.Body, err = rec.encode(t.ctx, m.cfg, name, spec); err != nil {
		return "", err
	}
	return result, t.writeReceiver(ctx, w)
}

// DeleteReceiver deletes a receiver. The alerts that are firing there are not resolved.
func (m *Manager) DeleteReceiver(ctx context.Context, name string) error {
	t, err := m.leading(ctx)
	if err != nil {
		return err
	}
	r, err := m.getReceiver(ctx, name)
	if err != nil {
		return err
	}
	return t.writeReceiver(ctx, store.Write{Key: receiverKey(name), Expect: r.version, Delete: true})
}

func (m *Manager) getReceiver(ctx context.Context, name string) (*receiver, error) {
	if naming.IsDNSLabel(name) {
		if d, err := m.cfg.Store.Get(ctx, receiverKey(name)); err == nil {
			return decodeReceiver(m.cfg, d), nil
		} else if !errors.Is(err, store.ErrNotFound) {
			return nil, err
		}
	}
	return nil, errcode.New(errcode.NotFound, "run `fairlead alerts receiver list`", "receiver %q not found", name)
}

// Receivers returns all receivers, sorted by name.
func (m *Manager) Receivers(ctx context.Context) ([]ReceiverStatus, error) {
	t, err := m.leading(ctx)
	if err != nil {
		return nil, err
	}
	return t.receivers(), nil
}

// TestReceiver sends an informational alert to each of a receiver's endpoints, once.
func (m *Manager) TestReceiver(ctx context.Context, name string) ([]EndpointStatus, error) {
	r, err := m.getReceiver(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.closeConnections()
	a := Alert{Alert: alert.New(reasonTest, "This is a test of receiver {receiver}.", name), Owner: DefaultOwner}
	if a.Since = time.Now(); len(r.Owners) > 0 {
		a.Owner = r.Owners[0]
	}
	n := notification{Alert: a, phase: "test", episode: &episode{name: ulid.Make().String()}}
	if r.Type == typeAlertmanager {
		n.endsAt = a.Since.Add(2 * time.Minute) // longer than Alertmanager's default group_wait
	}
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	results := make([]EndpointStatus, len(r.Addresses))
	var requests sync.WaitGroup
	for i, address := range r.Addresses {
		requests.Go(func() {
			results[i].Address = address
			if err := r.send(ctx, i, []notification{n}); err != nil {
				results[i].Error = err.Error()
			}
		})
	}
	requests.Wait()
	return results, nil
}
