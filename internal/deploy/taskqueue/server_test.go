package taskqueue

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

const (
	signature = "signed "
	jobQueue  = "resize/resize-00001"
)

// serverFixture serves host h1. Every queue starts with one task, and only shop may publish to orders.
type serverFixture struct {
	*WorkerServer
	t      *testing.T
	pools  map[string]string // the queue of each pool revision
	active map[string]bool   // by revision
}

func runServerFixture(t *testing.T, test func(*serverFixture)) {
	synctest.Test(t, func(t *testing.T) {
		st := memory.Open(memory.Options{})
		elector := leader.New(leader.Config{Store: st, ExclusiveStore: true})
		f := &serverFixture{
			t:      t,
			pools:  map[string]string{"mailer-00001": "mail", "mailer-00002": "mail"},
			active: map[string]bool{"mailer-00001": true},
		}
		f.WorkerServer = &WorkerServer{
			Queues:     New(elector, Config{Store: st}),
			SpansHosts: func(fleet.Placement) bool { return false },
			RecordTask: func(fleet.Placement, bool) {},
			InPreview:  func(workload string) bool { return workload == "branch" },
			PeerName:   func(context.Context) (string, error) { return "h1", nil },
			Verify: func(token string) ([]byte, error) {
				if payload, ok := strings.CutPrefix(token, signature); ok {
					return []byte(payload), nil
				}
				return nil, errors.New("invalid signature")
			},
			CheckAssigned: func(_ context.Context, p fleet.Placement) error {
				if p.Revision == "shop-00009" {
					return errcode.New(errcode.Forbidden, "", "not assigned")
				}
				return nil
			},
			PoolWorker: func(p fleet.Placement) (string, bool, error) {
				if f.pools[p.Revision] == "" {
					return "", false, errcode.New(errcode.Forbidden, "", "not a pool's worker")
				}
				return f.pools[p.Revision], f.active[p.Revision], nil
			},
		}
		go elector.Run(t.Context(), f.Queues)
		synctest.Wait()
		for _, spec := range []Spec{{Name: "mail"}, {Name: "orders", Publishers: []string{"shop"}}, {Name: jobQueue, Job: "resize"}} {
			_, err := f.Queues.Ensure(t.Context(), spec)
			f.check(err)
			f.publish(spec.Name)
		}
		test(f)
	})
}

func (f *serverFixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *serverFixture) publish(queue string) {
	f.t.Helper()
	_, err := f.Queues.Publish(f.t.Context(), Ref{Name: queue}, Batch{Payloads: []json.RawMessage{[]byte("1")}})
	f.check(err)
}

func (f *serverFixture) expect(queue string, want Counts) {
	f.t.Helper()
	info, err := f.Queues.Get(f.t.Context(), Ref{Name: queue})
	if err != nil || info.Counts != want {
		f.t.Errorf("queue %s: got %+v and error %v, want %+v", queue, info.Counts, err, want)
	}
}

// caller returns an instance of a revision on a host that names a queue in its request.
func (f *serverFixture) caller(host, revision, queue string) *pb.QueueCaller {
	name, _, _ := strings.Cut(revision, "-")
	p := fleet.Placement{Host: host, Service: name, Revision: revision, RevisionUID: revision, Slot: fleet.SlotID(revision, 0)}
	if name == "resize" {
		p.Queue, p.QueueID = jobQueue, "id"
	}
	payload, err := json.Marshal(p)
	f.check(err)
	id := fleet.InstanceID(strings.Repeat("0", 26), host, p.Slot, p.RevisionUID)
	return &pb.QueueCaller{Instance: id, AssignmentToken: signature + string(payload), Queue: queue}
}

func (f *serverFixture) lease(c *pb.QueueCaller, wait time.Duration) ([]*pb.LeasedTask, error) {
	resp, err := f.SettleAndLease(f.t.Context(), &pb.SettleAndLeaseRequest{Caller: c, MaxTasks: 1, Wait: durationpb.New(wait)})
	return resp.GetTasks(), err
}

func (f *serverFixture) enqueue(c *pb.QueueCaller) error {
	_, err := f.Enqueue(f.t.Context(), &pb.EnqueueRequest{Caller: c, Payloads: [][]byte{[]byte("2")}})
	return err
}

func TestServer_PreviewCannotPublish(t *testing.T) {
	runServerFixture(t, func(f *serverFixture) {
		if err := f.enqueue(f.caller("h1", "branch-00001", "mail")); errcode.CodeOf(errcode.FromGRPC(err)) != errcode.Forbidden {
			t.Errorf("publishing returns %v", err)
		}
		f.expect("mail", Counts{Ready: 1})
	})
}

func TestServer_DeniesUnauthorizedCallers(t *testing.T) {
	runServerFixture(t, func(f *serverFixture) {
		calls := map[string]func(*pb.QueueCaller) error{
			"lease":   func(c *pb.QueueCaller) error { _, err := f.lease(c, 0); return err },
			"publish": f.enqueue,
			"release": func(c *pb.QueueCaller) error {
				_, err := f.ReleaseLeases(f.t.Context(), &pb.ReleaseLeasesRequest{Caller: c})
				return err
			},
		}
		forged, impostor := f.caller("h1", "mailer-00001", "mail"), f.caller("h1", "mailer-00001", "mail")
		forged.AssignmentToken = strings.TrimPrefix(forged.GetAssignmentToken(), signature)
		impostor.Instance = f.caller("h2", "mailer-00001", "mail").GetInstance()
		const all = "lease publish release"
		for _, c := range []struct {
			name   string
			caller *pb.QueueCaller
			calls  string
			reason string
		}{
			{"forged token", forged, all, ""},
			{"another host's token", f.caller("h2", "mailer-00001", "mail"), all, ""},
			{"another host's instance", impostor, all, ""},
			{"another pool's queue", f.caller("h1", "mailer-00001", "orders"), "lease", tasklimit.ReasonWrongQueue},
			{"a job's queue", f.caller("h1", "mailer-00001", jobQueue), all, tasklimit.ReasonJobQueue},
			{"a task on its job's queue", f.caller("h1", "resize-00001", jobQueue), all, tasklimit.ReasonJobQueue},
			{"a task on a user's queue", f.caller("h1", "resize-00001", "mail"), "lease", ""},
			{"a service", f.caller("h1", "shop-00001", "orders"), "lease", ""},
			{"a former assignment", f.caller("h1", "shop-00009", "orders"), "publish", ""},
			{"a missing queue", f.caller("h1", "web-00001", "missing"), "publish", ReasonPublisherDenied},
			{"an unlisted publisher", f.caller("h1", "web-00001", "orders"), "publish", ReasonPublisherDenied},
		} {
			for call := range strings.FieldsSeq(c.calls) {
				err := errcode.FromGRPC(calls[call](c.caller))
				if !errors.Is(err, errcode.Forbidden) || c.reason != "" && !errcode.HasReason(err, c.reason) {
					f.t.Errorf("%s, %s: got %v, want Forbidden with reason %q", c.name, call, err, c.reason)
				}
			}
		}
		for _, queue := range []string{"mail", "orders", jobQueue} {
			f.expect(queue, Counts{Ready: 1})
		}

		f.check(f.enqueue(f.caller("h1", "shop-00001", "orders")))
		f.check(f.enqueue(f.caller("h1", "resize-00001", "mail")))
		f.expect("orders", Counts{Ready: 2})
		f.expect("mail", Counts{Ready: 2})
	})
}

func TestServer_ReplacedRevisionSettlesButCannotLease(t *testing.T) {
	runServerFixture(t, func(f *serverFixture) {
		old, next := f.caller("h1", "mailer-00001", "mail"), f.caller("h1", "mailer-00002", "mail")
		lease := func(c *pb.QueueCaller, wait time.Duration, want int) []*pb.LeasedTask {
			tasks, err := f.lease(c, wait)
			if err != nil || len(tasks) != want {
				f.t.Errorf("got %d tasks and error %v, want %d tasks", len(tasks), err, want)
			}
			return tasks
		}
		lease(next, time.Second, 0)
		held := lease(old, 0, 1)

		// The revision is replaced during a long poll.
		go lease(old, time.Second, 0)
		synctest.Wait()
		f.active = map[string]bool{"mailer-00002": true}
		f.publish("mail")
		time.Sleep(2 * time.Second)
		synctest.Wait()

		complete := func(c *pb.QueueCaller, maxTasks int32) *pb.SettleAndLeaseResponse {
			resp, err := f.SettleAndLease(f.t.Context(), &pb.SettleAndLeaseRequest{Caller: c, MaxTasks: maxTasks, Settlements: []*pb.LeaseSettlement{
				{Action: pb.LeaseSettlement_ACTION_COMPLETE, Lease: held[0].GetLease()},
			}})
			f.check(err)
			return resp
		}
		if r := complete(next, 0).GetRejected(); len(r) != 1 || r[0].GetReason() != ReasonForeignLease {
			f.t.Errorf("completing another worker's lease: got rejections %v", r)
		}
		delete(f.pools, "mailer-00001") // the result arrives after the revision's record is gone
		complete(old, 1)
		f.expect("mail", Counts{Ready: 1, Completed: 1})
		lease(next, 0, 1)
	})
}
