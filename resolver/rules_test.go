package resolver

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// ruleTo returns rules that send every request to a back end.
func ruleTo(service string) string {
	rule := rules.Rule{Matches: []rules.Match{{}}, Backends: []rules.Backend{{Service: service, Weight: 1}}}
	return rules.Encode(&rules.Set{Name: "httproute.all", Rules: []rules.Rule{rule}})
}

// publishRules publishes a service with one instance of the same name.
func (p *fakeServer) publishRules(service string, counter uint64, text string) {
	v := payments(p.epoch, counter, eligible(service, "", 1000))
	v.Name, v.Rules = service, text
	p.publish(v)
	synctest.Wait()
}

// routedPick picks as an adapter would for a request to payments.
func routedPick(t *testing.T, r *Resolver, options ...Option) (Pick, error) {
	service := "payments"
	table, err := router{r}.Rules(service, options)
	if table != nil {
		d := table.Decide(&rules.Request{Path: "/"}, 0)
		options, err = router{r}.BackendOptions(t.Context(), service, &d, nil, options)
		service = d.Backend.Service
	}
	if err != nil {
		return Pick{}, err
	}
	return r.Pick(service, options...)
}

func wantRouted(t *testing.T, r *Resolver, want string, options ...Option) {
	t.Helper()
	if pick, err := routedPick(t, r, options...); pick.ID() != want {
		t.Errorf("picked %q (%v), want %q", pick.ID(), err, want)
	}
}

func wantSubscribed(t *testing.T, r *Resolver, want ...string) {
	t.Helper()
	var got []string
	for _, s := range r.Status().Services {
		got = append(got, s.Service)
	}
	if !slices.Equal(got, want) {
		t.Errorf("subscribed to %v, want %v", got, want)
	}
}

func TestRules_BackendsAreSubscribedCachedAndReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, dir := newFakeServer(), t.TempDir()
		p.publishRules("a", 1, ruleTo("unused"))
		p.publishRules("payments", 1, ruleTo("a"))
		r := mustOpen(t, p, dir)
		defer func() { mustClose(t, r) }()
		time.Sleep(2 * backendGrace)
		wantSubscribed(t, r, "a", "payments")
		if _, err := (router{r}).Rules("a", nil); !errors.Is(err, ErrNotSubscribed) {
			t.Errorf("a direct call to the back end: %v", err)
		}

		p.stop(errDown)
		mustClose(t, r)
		r = mustOpen(t, p, dir, func(c *Config) { c.RequireMTLS = []string{"payments"} })
		if pick, err := routedPick(t, r); pick.ID() != "a" || !pick.MTLS() {
			t.Errorf("picked %q from the disk cache (%v); mTLS: %t", pick.ID(), err, pick.MTLS())
		}
		wantRouted(t, r, "payments", Instance("payments"))
		wantRouted(t, r, "a", Port("80"))

		p.restart()
		time.Sleep(2 * maxReconnectBackoff)
		p.publishRules("payments", 2, ruleTo("b"))
		time.AfterFunc(backendWait/2, func() { p.publishRules("b", 1, "") })
		wantRouted(t, r, "b")
		wantSubscribed(t, r, "a", "b", "payments")
		time.Sleep(backendGrace)
		wantSubscribed(t, r, "b", "payments")

		if err := r.Subscribe("b"); err != nil {
			t.Fatal(err)
		}
		r.Unsubscribe("b")
		wantRouted(t, r, "b")
		r.Unsubscribe("payments")
		time.Sleep(2 * backendGrace)
		wantSubscribed(t, r)
	})
}

func TestRules_BackendWithoutView(t *testing.T) {
	for wait, rejection := range map[time.Duration]*pb.ServiceRejection{0: {Reason: "denied"}, backendWait: nil} {
		synctest.Test(t, func(t *testing.T) {
			p := newFakeServer()
			p.publishRules("payments", 1, "")
			r := mustOpen(t, p, t.TempDir())
			defer mustClose(t, r)
			p.reject(rejection)
			p.publishRules("payments", 2, ruleTo("a"))
			start := time.Now()
			for range 2 {
				if _, err := routedPick(t, r); !errors.Is(err, ErrNoView) || time.Since(start) != wait {
					t.Errorf("after %s: %v; want ErrNoView after %s", time.Since(start), err, wait)
				}
			}
		})
	}
}

func TestRules_UnreadableOnesAreReportedAndThePreviousKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeServer()
		p.publishRules("a", 1, "")
		p.publishRules("payments", 1, ruleTo("a"))
		r := mustOpen(t, p, t.TempDir())
		defer mustClose(t, r)
		for i, step := range []struct {
			text, want string
			nack       bool
		}{{`[{"future":1}]`, "a", true}, {"", "payments", false}} {
			synctest.Wait()
			p.publishRules("payments", uint64(2+i), step.text)
			time.Sleep(2 * backendGrace)
			wantRouted(t, r, step.want)
			p.mu.Lock()
			if last := p.applied[len(p.applied)-1]; (last.GetNackReason() != "") != step.nack {
				t.Errorf("after %q, the client acknowledged %v", step.text, last)
			}
			p.mu.Unlock()
		}
	})
}
