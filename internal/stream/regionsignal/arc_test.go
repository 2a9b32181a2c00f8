package regionsignal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

func arcConfig(endpoints map[string]string) *federation.ARCSource {
	const prefix = "arn:aws:route53-recovery-control::123456789012:controlpanel/0123/routingcontrol/"
	return &federation.ARCSource{Controls: map[string]string{"eu": prefix + "eu", "us": prefix + "us"}, Endpoints: endpoints}
}

// TestARC_WireProtocol uses a fake that follows the API's documentation. It has not been compared with AWS.
func TestARC_WireProtocol(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "reader")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	var states atomic.Value
	healthy := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var in struct{ RoutingControlArn string }
		if json.NewDecoder(r.Body).Decode(&in) != nil || r.Method != http.MethodPost || r.URL.Path != "/v1/" ||
			r.Header.Get("Content-Type") != "application/x-amz-json-1.0" || r.Header.Get("X-Amz-Target") != "ToggleCustomerAPI.GetRoutingControlState" ||
			!strings.Contains(r.Header.Get("Authorization"), "/us-west-2/route53-recovery-cluster/aws4_request") {
			t.Errorf("bad request: %s %s %v", r.Method, r.URL, r.Header)
		}
		state := states.Load().(map[string]string)[path.Base(in.RoutingControlArn)]
		fmt.Fprintf(w, `{"RoutingControlArn":%q,"RoutingControlState":%q}`, in.RoutingControlArn, state)
	}))
	unavailable := serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"__type":"com.amazonaws#EndpointTemporarilyUnavailableException","message":"try another"}`, http.StatusServiceUnavailable)
	}))
	config := arcConfig(map[string]string{"ap-northeast-1": unavailable, "eu-west-1": "http://" + porttest.Refusing(t).Address(), "us-west-2": healthy + "/v1"})
	check(t, Validate(federation.SignalSources{ARC: config}))
	source := newARCSource(config)
	source.current = 0
	var signal federation.Signal
	for _, c := range []struct {
		eu, us   string
		problem  Problem
		sequence uint64
		off      []string
	}{
		{"On", "On", "", 1, nil},
		{"Off", "On", "", 2, []string{"eu"}},
		{"Off", "On", "", 2, []string{"eu"}},
		{"Off", "Off", AllOff, 2, []string{"eu"}},
		{"", "On", Unreadable, 2, []string{"eu"}},
		{"On", "Off", "", 3, []string{"us"}},
	} {
		states.Store(map[string]string{"eu": c.eu, "us": c.us})
		readings := []Reading{source.poll(t.Context())}
		wantProblems(t, readings, c.problem)
		signal = Advance(signal, readings)
		wantSignal(t, signal, c.sequence, c.off...)
	}
}

// fakeControls is a source whose controls a test sets.
type fakeControls struct{ reading atomic.Pointer[Reading] }

func (f *fakeControls) poll(context.Context) Reading { return *f.reading.Load() }

func (f *fakeControls) open(s federation.SignalSources) []source {
	if s.ARC == nil {
		return nil
	}
	return []source{f}
}

func (f *fakeControls) set(err error, off ...string) {
	f.reading.Store(&Reading{Location: arcLocation, Err: err, Document: Document{Signal: observed(0, off...)}})
}

func observed(sequence uint64, off ...string) federation.Signal {
	s := signalOf(sequence, off...)
	s.Observed = true
	return s
}

// localPercent returns eu's share of its own requests, if its control plane admits the given percentage.
func localPercent(signal federation.Signal, admit int) int {
	return int(100 * federation.Plan(&view.Failover{MaxSpillPercent: 100, Regions: []view.RegionStatus{
		{Name: "eu", HealthyPercent: 100, AdmitPercent: admit}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100},
	}}, signal).Local)
}

func TestARC_GatewayShiftsBackInStepsWithoutControlPlane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var controls fakeControls
		cache, sources := tempPath(t), federation.SignalSources{ARC: arcConfig(nil)}
		controls.set(nil)
		g := startGateway(t, cache, sources, controls.open)
		want := func(d time.Duration, admit, percent int) {
			t.Helper()
			if got := localPercent(g.after(d), admit); got != percent {
				t.Fatalf("eu has %d%%, want %d%%", got, percent)
			}
		}
		want(0, 100, 100)
		controls.set(nil, "eu")
		want(pollInterval, 100, 0)
		controls.set(nil)
		want(pollInterval, 100, 10)
		want(0, 0, 0) // a control plane that saw the evacuation sets the pace
		want(rampStep-time.Second, 100, 10)
		want(time.Second, 100, 25)
		g.stop()
		g = startGateway(t, cache, sources, controls.open)
		want(0, 100, 25)
		want(rampStep, 100, 50)
		want(rampStep, 100, 100)
		want(0, 50, 50)
	})
}

func TestARC_GatewayFollowsLeaderOnlyWhileItCannotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var controls fakeControls
		sources := federation.SignalSources{ARC: arcConfig(nil)}
		controls.set(nil, "eu")
		g := startGateway(t, tempPath(t), sources, controls.open)
		wantSignal(t, g.deliver(sources, observed(40)), 1, "eu")
		controls.set(errors.New("unreachable"))
		wantSignal(t, g.after(pollInterval), 1, "eu")
		wantSignal(t, g.deliver(sources, observed(41, "us")), 2, "us")
		// After a change to documents, the gateway's own numbering no longer counts.
		wantSignal(t, g.deliver(newKey("/signal").SignalSources, signalOf(1)), 1)
	})
}
