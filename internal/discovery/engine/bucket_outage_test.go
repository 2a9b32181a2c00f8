package engine

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

func TestAlerts_BucketUnavailable(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(61 * time.Second)
		r.bucket.setBroken(true)
		time.Sleep(45 * time.Second)
		synctest.Wait()
		if a := l.Alerts(); len(a) != 0 {
			t.Errorf("alerts after one failure = %q, want none", a)
		}
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		a := l.Alerts()
		if len(a) != 1 || a[0].Reason != condition.BucketUnavailable.Reason || !strings.HasPrefix(a[0].Details["duration"], "2m") || a[0].Details["dropped"] != "0" || !strings.Contains(a[0].Details["error"], errBroken.Error()) {
			t.Errorf("alerts = %q, want BucketUnavailable", a)
		}
		if seconds := r.metric("fairlead_discovery_bucket_unavailable_seconds"); seconds < 120 {
			t.Errorf("bucket_unavailable_seconds = %g, want at least 120", seconds)
		}
		if n := r.metric("fairlead_discovery_unarchived_ticks"); n < 120 {
			t.Errorf("unarchived_ticks = %g, want at least 120", n)
		}
		r.bucket.setBroken(false)
		time.Sleep(31 * time.Second)
		synctest.Wait()
		if a := l.Alerts(); len(a) != 0 || r.metric("fairlead_discovery_bucket_unavailable_seconds") != 0 {
			t.Errorf("bucket still reported unavailable after recovery; alerts = %q", a)
		}
	})
}

func TestTerm_HungBucketDoesNotDelayStartOrStop(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		time.Sleep(40 * time.Second)
		l.stop()
		defer r.bucket.block()()
		l = r.startLeader()
		time.Sleep(time.Second)
		synctest.Wait()
		r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving")
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if a := l.Alerts(); len(a) != 1 || a[0].Reason != condition.BucketUnavailable.Reason || a[0].Details["error"] != "no response" {
			t.Errorf("alerts = %q, want BucketUnavailable", a)
		}
		ended := time.Now()
		l.stop()
		if took := time.Since(ended); took > history.FinalWriteTimeout {
			t.Errorf("stopping the term took %s", took)
		}
	})
}

// metric returns the value of an unlabeled gauge.
func (r *fixture) metric(name string) float64 {
	r.t.Helper()
	all, err := r.promRegistry.Gather()
	if err != nil {
		r.t.Fatal(err)
	}
	for _, f := range all {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	r.t.Fatalf("metric %s not found", name)
	return 0
}

func TestMetrics_FollowNamingConventions(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		all, err := r.promRegistry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range all {
			name, counter := f.GetName(), f.GetType().String() == "COUNTER"
			switch {
			case !strings.HasPrefix(name, "fairlead_"), strings.ToLower(name) != name, f.GetHelp() == "" || !strings.HasSuffix(f.GetHelp(), "."):
				t.Errorf("%s: %q", name, f.GetHelp())
			case counter != strings.HasSuffix(name, "_total"):
				t.Errorf("suffix of %s does not match its type %s", name, f.GetType())
			case strings.Contains(name, "_ms") || strings.Contains(name, "_milli"):
				t.Errorf("%s is not in base units", name)
			}
			for _, m := range f.GetMetric() {
				for _, l := range m.GetLabel() {
					if l.GetName() == "instance" || l.GetName() == "endpoint" {
						t.Errorf("%s has the unbounded label %s", name, l.GetName())
					}
				}
			}
		}
	})
}
