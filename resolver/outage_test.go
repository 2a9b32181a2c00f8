package resolver

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

// payments is a view of so many endpoints.
func payments(e view.Epoch, counter uint64, endpoints ...view.Endpoint) *view.Service {
	return &view.Service{
		Name: "payments", Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: counter}, Endpoints: endpoints,
	}
}

// opened follows p, in a bubble.
func opened(t *testing.T, p *noSocket, dir string, change ...func(*Config)) *Resolver {
	t.Helper()
	cfg := Config{StateDir: dir, Services: []string{"payments"}, Servers: []string{"a", "b"}, Name: "g", IdentityDir: "none"}
	for _, f := range change {
		f(&cfg)
	}
	cfg.setDefaults()
	r, err := open(t.Context(), cfg, p.config(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func closed(t *testing.T, r *Resolver) {
	t.Helper()
	if err := r.Close(); err != nil {
		t.Error(err)
	}
}

var errAway = status.Error(codes.Unavailable, "nobody is there")

func testOutage(t *testing.T, lasts, every time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		p, dir := newNoSocket(), t.TempDir()
		p.slowest = every // a week has many attempts
		p.publish(payments(p.epoch, 1, in("a", "", 1000), in("b", "", 1000), in("c", "", 1000)))
		r := opened(t, p, dir)
		defer func() { closed(t, r) }()
		p.goAway(errAway)
		for began := time.Now(); time.Since(began) < lasts; time.Sleep(every) {
			pick, err := r.Pick("payments")
			if err != nil {
				t.Fatalf("after %s: %v", time.Since(began), err)
			}
			pick.Done(Good)
		}
		got, err := r.Resolve("payments")
		if err != nil || got.Age < lasts || got.Age > lasts+time.Minute || got.Connected || len(got.View.Endpoints) != 3 {
			t.Fatalf("after %s: %+v: %v", lasts, got, err)
		}
		closed(t, r)
		r = opened(t, p, dir) // again during the outage
		if pick, err := r.Pick("payments"); err != nil || r.Status().Services[0].Source != SourceDisk {
			t.Errorf("picked %q after a restart: %v", pick.ID(), err)
		}
		p.publish(payments(p.epoch, 2, in("d", "", 1000)))
		p.come()
		time.Sleep(max(maxReconnectBackoff, every) + time.Second)
		if got, err := r.Resolve("payments"); err != nil || !got.Connected || got.Age > 2*time.Second || len(got.View.Endpoints) != 1 {
			t.Errorf("after its return: %+v: %v", got, err)
		}
		p.publish(payments(p.epoch, 3, in("d", "", 1000), in("e", "", 1000))) // the first change on the stream
		time.Sleep(time.Second)
		if got, err := r.Resolve("payments"); err != nil || len(got.View.Endpoints) != 2 {
			t.Errorf("a change after its return: %+v: %v", got, err)
		}
	})
}

func TestCallersPickThroughSixtyMinutesWithoutAPlane(t *testing.T) {
	testOutage(t, time.Hour, time.Second)
}

func TestAViewNeverAgesOutByDisuse(t *testing.T) { testOutage(t, 7*24*time.Hour, 10*time.Minute) }

func TestAPlaneIsLeftAloneForAsLongAsItAsks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := status.New(codes.ResourceExhausted, "too many come at once").WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(40 * time.Second)})
		if err != nil {
			t.Fatal(err)
		}
		p := newNoSocket()
		p.goAway(s.Err())
		r := opened(t, p, t.TempDir(), func(c *Config) { c.InitialFetchTimeout = -1 })
		defer closed(t, r)
		synctest.Wait()
		if n := p.dialled(); n != 1 {
			t.Fatalf("dialled %d times at first", n)
		}
		time.Sleep(40*time.Second - 1)
		synctest.Wait()
		if n := p.dialled(); n != 1 {
			t.Errorf("dialled %d times before the time was over", n)
		}
		time.Sleep(4*time.Second + 1)
		synctest.Wait()
		if n := p.dialled(); n != 2 {
			t.Errorf("dialled %d times after it, and a little longer", n)
		}
	})
}

func TestWhatThereIsNoRoomForIsAskedForAgainAndWhatAPolicyForbidsIsNot(t *testing.T) {
	for _, c := range []struct {
		no    *pb.ServiceRejection
		again bool
	}{
		{&pb.ServiceRejection{Reason: "there is no room", Retry: durationpb.New(10 * time.Second)}, true},
		{&pb.ServiceRejection{Reason: "payments does not allow g"}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, dir := newNoSocket(), t.TempDir()
			p.publish(payments(p.epoch, 1, in("a", "", 1000)))
			closed(t, opened(t, p, dir))
			p.publish(payments(p.epoch, 2, in("b", "", 1000)))
			p.refuse(c.no)
			r := opened(t, p, dir)
			defer closed(t, r)
			time.Sleep(time.Minute)
			if pick, err := r.Pick("payments"); err != nil || pick.ID() != "a" {
				t.Errorf("%s: picked %q: %v", c.no.GetReason(), pick.ID(), err)
			}
			if got, err := r.Resolve("payments"); err != nil || got.RejectReason != c.no.GetReason() || got.LimitExceeded != c.again {
				t.Errorf("%s: %+v: %v", c.no.GetReason(), got, err)
			}
			p.refuse(nil)
			time.Sleep(20 * time.Second)
			got, err := r.Resolve("payments")
			if err != nil || (got.View.Version.Counter == 2) != c.again || (got.RejectReason == "") != c.again {
				t.Errorf("%s, until a while ago: %+v: %v", c.no.GetReason(), got, err)
			}
			if n := p.dialled(); n != 2 {
				t.Errorf("dialled %d times", n)
			}
		})
	}
}

func TestMemoryIsTheSameAfterManyReconnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newNoSocket()
		p.publish(payments(p.epoch, 1, many(100)...))
		r := opened(t, p, t.TempDir())
		defer closed(t, r)
		reconnect := func(n int) {
			for range n {
				p.goAway(errAway)
				synctest.Wait()
				p.come()
				time.Sleep(maxReconnectBackoff)
			}
		}
		reconnect(100)
		before := heap()
		const n = 1000
		reconnect(n)
		if grown := int64(heap()) - int64(before); grown > n*100 {
			t.Errorf("%d reconnections left %d bytes", n, grown)
		}
		if p.dialled() < n {
			t.Errorf("dialled %d times", p.dialled())
		}
	})
}

func TestNothingPanicsInItsHostsProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newNoSocket()
		p.publish(payments(p.epoch, 1, in("a", "", 1000)))
		told := 0
		r := opened(t, p, t.TempDir(), func(c *Config) {
			c.Observer = func(Event) {
				told++
				panic("the observer is broken")
			}
		})
		defer closed(t, r)
		broken := r.Watch(func(*view.Service) { panic("who listens is broken") })
		p.publish(payments(p.epoch, 2, in("a", "", 1000), in("b", "", 1000)))
		time.Sleep(time.Second)
		broken()
		s := r.Status()
		if s.Panics < 3 || told < 3 || !s.Connected || !strings.Contains(s.LastPanic, "is broken") || s.Services[0].Version.Counter != 2 {
			t.Errorf("told %d times: %+v", told, s)
		}
		p.panicOnDial.Store(true)
		p.goAway(errAway)
		p.come()
		time.Sleep(time.Minute)
		if again := r.Status(); again.Panics < s.Panics+3 {
			t.Errorf("%d panics, and %d after a minute", s.Panics, again.Panics)
		}
		if pick, err := r.Pick("payments"); err != nil {
			t.Errorf("picked %q: %v", pick.ID(), err)
		}
	})
}

// brokenOnce is a log that panics at the first line after it is armed.
type brokenOnce struct{ armed atomic.Bool }

func (b *brokenOnce) Write(line []byte) (int, error) {
	if b.armed.Swap(false) {
		panic("the log is broken")
	}
	return len(line), nil
}

func TestALogThatPanicsEndsNoFollowing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newNoSocket()
		p.publish(payments(p.epoch, 1, in("a", "", 1000)))
		broken := new(brokenOnce)
		r := opened(t, p, t.TempDir(), func(c *Config) { c.Log = slog.New(slog.NewTextHandler(broken, nil)) })
		defer closed(t, r)
		time.Sleep(time.Second)
		synctest.Wait()
		broken.armed.Store(true)
		p.goAway(errAway)
		time.Sleep(time.Minute)
		p.come()
		p.publish(payments(p.epoch, 2, in("a", "", 1000), in("b", "", 1000)))
		time.Sleep(time.Minute)
		synctest.Wait()
		if s := r.Status(); broken.armed.Load() || s.Panics != 1 || !s.Connected || s.Services[0].Version.Counter != 2 {
			t.Errorf("%+v", s)
		}
	})
}

func TestAnObserverThatTakesNothingDelaysNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newNoSocket()
		p.publish(payments(p.epoch, 1, in("a", "", 1000)))
		release := make(chan struct{})
		r := opened(t, p, t.TempDir(), func(c *Config) { c.Observer = func(Event) { <-release } })
		defer closed(t, r)
		defer close(release)
		for n := range uint64(2 * eventQueueSize) {
			p.publish(payments(p.epoch, n+2, in("a", "", 1000)))
			if n%100 == 0 {
				synctest.Wait()
			}
		}
		synctest.Wait()
		if s := r.Status(); s.Services[0].Version.Counter != 2*eventQueueSize+1 || s.DroppedEvents == 0 {
			t.Errorf("status: %+v", s)
		}
	})
}

func TestAnObserverIsToldWhatHappens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newNoSocket()
		p.publish(payments(p.epoch, 2, four()...))
		var got []string
		r := opened(t, p, t.TempDir(), func(c *Config) {
			c.Observer = func(e Event) { got = append(got, fmt.Sprint(e.Kind, " ", e.Service, e.Instance, e.Server)) }
		})
		pick, err := r.Pick("payments", Instance("a"))
		if err != nil {
			t.Fatal(err)
		}
		pick.Done(Stale)
		time.Sleep(7 * time.Second)
		p.publish(payments(p.epoch, 3))
		time.Sleep(time.Second)
		p.publish(payments(p.epoch, 1))
		time.Sleep(10 * time.Millisecond)
		closed(t, r)
		want := "connected a, view taken payments, endpoint ejected paymentsa, endpoint returned paymentsa, view taken payments, view guarded payments, view refused payments, disconnected a"
		if !strings.HasPrefix(strings.Join(got, ", "), want) {
			t.Errorf("told %q", got)
		}
	})
}

func TestReportsThatNobodyTakesAreDroppedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newNoSocket()
		p.publish(payments(p.epoch, 1, four()...))
		r := opened(t, p, t.TempDir())
		defer closed(t, r)
		const seconds = 30
		time.Sleep(time.Second / 2) // not at the very moment of a tick
		for range seconds {
			for range 100 {
				pick, err := r.Pick("payments")
				if err != nil {
					t.Fatal(err)
				}
				pick.Done(Good)
			}
			time.Sleep(time.Second)
		}
		if s := r.Status(); s.Dropped < 4*(seconds-5) || s.Dropped > 4*seconds || s.Reported != 0 || len(s.Warnings) == 0 || !strings.Contains(s.Warnings[len(s.Warnings)-1], "no reports here") {
			t.Errorf("status: %+v", s)
		}
	})
}

func TestEveryoneWhoPicksFirstFindsTheViewOnDisk(t *testing.T) {
	creds := t.TempDir()
	var services []string
	for i := range 20 {
		services = append(services, fmt.Sprintf("service-%d", i))
	}
	fillDisk(t, creds, services, 50)
	r, err := Open(t.Context(), Config{
		StateDir: creds, Servers: []string{"127.0.0.1:1"}, Name: "bench", InitialFetchTimeout: -1, Services: services,
		Fallback: map[string][]string{"service-0": {"127.0.0.1:2"}},
		Dial:     []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}()
	var callers sync.WaitGroup
	for _, s := range services {
		for range 4 {
			callers.Go(func() {
				p, err := r.Pick(s)
				if err != nil || p.ID() == "" {
					t.Errorf("a pick of %s is of %q: %v", s, p.ID(), err)
				}
				p.Done(Good)
			})
		}
	}
	callers.Wait()
}
