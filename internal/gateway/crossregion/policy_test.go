package crossregion

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/view"
)

// newTestPolicy returns a policy of region eu, and the only gateways of us and ap, which are never dialed.
func newTestPolicy(admitPercent, maxSpillPercent int) (p *Policy, us, ap *Gateway) {
	r := New(Config{})
	p = r.newPolicyLocked("web", view.Failover{MaxSpillPercent: maxSpillPercent, Regions: []view.RegionStatus{
		{Name: "eu", HealthyPercent: 100, AdmitPercent: admitPercent},
		{Name: "us", HealthyPercent: 100, AdmitPercent: 100},
		{Name: "ap", HealthyPercent: 100, AdmitPercent: 100},
	}}, &traffic{})
	for _, peer := range r.peers {
		peer.gateways, peer.confirmed = []*Gateway{newGateway(peer, "", "")}, true
		peer.updateLocked()
	}
	return p, r.peers["us"].gateways[0], r.peers["ap"].gateways[0]
}

// shares returns the destinations of 100 evenly spread requests.
func shares(p *Policy, localUsable bool) string {
	got := map[string]int{}
	for i := range 100 {
		draw, region := (float64(i)+0.5)/100, "eu"
		if g := (&Trip{draw: draw, rampDraw: draw}).Next(p, localUsable); g != nil {
			region = g.Region()
		}
		got[region]++
	}
	return fmt.Sprint(got)
}

func TestTrip_FollowsThePlanAndTheSpillCap(t *testing.T) {
	for _, c := range []struct {
		admit, maxSpill int
		localUsable     bool
		want            string
	}{
		{100, 100, true, "map[eu:100]"},
		{25, 100, true, "map[eu:25 us:75]"},
		{100, 100, false, "map[us:100]"},
		{100, 20, false, "map[eu:80 us:20]"},
		{0, 20, false, "map[us:100]"},
	} {
		p, _, _ := newTestPolicy(c.admit, c.maxSpill)
		if got := shares(p, c.localUsable); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestTrip_TriesEachRegionAndThenStaysLocal(t *testing.T) {
	p, us, ap := newTestPolicy(0, 100)
	trip := NewTrip()
	for _, want := range []*Gateway{us, ap} {
		if got := trip.Next(p, true); got != want {
			t.Fatalf("got %v, want the gateway of %s", got, want.Region())
		}
		trip.Refused(want, RefusedOverLimit)
	}
	if trip.Next(p, true) != nil || trip.AwaitsPeer(p) {
		t.Error("the request does not stay local")
	}
}

func TestPeer_TrafficReturnsGradually(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, us, ap := newTestPolicy(0, 100)
		want := func(localUsable bool, want string) {
			t.Helper()
			if got := shares(p, localUsable); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		lost := errors.New("lost")
		us.setStatus(lost)
		want(true, "map[ap:100]")
		ap.setStatus(lost)
		want(true, "map[eu:100]")
		if !NewTrip().AwaitsPeer(p) {
			t.Error("requests do not wait for a restart")
		}
		time.Sleep(restartTime)
		if NewTrip().AwaitsPeer(p) {
			t.Error("requests still wait for a restart")
		}
		for range 2 { // a flapping link starts again
			us.setStatus(lost)
			us.setStatus(nil)
			want(false, "map[us:100]")
			time.Sleep(rampTime / 5)
			want(true, "map[eu:80 us:20]")
		}
		time.Sleep(rampTime)
		want(true, "map[us:100]")
	})
}

func TestPeer_RestartOrFirstConnectionBeginsNoRamp(t *testing.T) {
	fail := func(d upstream.Delivery, err error) func(*Gateway) {
		return func(g *Gateway) { g.Failed("web", d, err) }
	}
	refuse, timeOut := fail(upstream.Unreachable, syscall.ECONNREFUSED), fail(upstream.Unreachable, context.DeadlineExceeded)
	for name, c := range map[string]struct {
		lose   func(*Gateway)
		outage time.Duration
		want   string
	}{
		"restart":          {refuse, time.Second, "map[us:100]"},
		"drain":            {func(g *Gateway) { g.setStatus(errStopped) }, 30 * time.Second, "map[us:100]"},
		"unlisted":         {func(g *Gateway) { g.peer.setGateways(nil, ""); g.peer.gateways = []*Gateway{g} }, time.Second, "map[us:100]"},
		"first connection": {func(g *Gateway) { g.peer.confirmed = false; timeOut(g) }, time.Hour, "map[us:100]"},
		"long stop":        {refuse, 2 * maxRestartTime, "map[ap:100]"},
		"partition":        {timeOut, time.Second, "map[ap:100]"},
		"reset request":    {fail(upstream.Delivered, syscall.ECONNRESET), time.Second, "map[ap:100]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, us, _ := newTestPolicy(0, 100)
			c.lose(us)
			time.Sleep(c.outage)
			us.setStatus(nil)
			us.peer.updateLocked()
			if got := shares(p, true); got != c.want {
				t.Errorf("%s: got %s, want %s", name, got, c.want)
			}
		})
	}
}

func TestTraffic_CountsOnlyRecentRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tr traffic
		tr.record("us", true)
		time.Sleep(trafficWindow)
		tr.record("us", false)
		for _, want := range []counts{{2, 1}, {1, 0}, {}} {
			if got := tr.recent()["us"]; got != want {
				t.Errorf("got %v, want %v", got, want)
			}
			time.Sleep(trafficWindow)
		}
	})
}
