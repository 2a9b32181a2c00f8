package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// edit asks for a deploy as the API does, and then for more of its document.
func (r *rig) edit(name, release string, more func(d *service.Desired)) {
	r.t.Helper()
	r.verb(name, func(d service.Desired) (service.Desired, error) {
		e := service.DeployEdit{Template: d.Template, HostNames: d.HostNames}
		e.Template.Command, e.Template.ReadyTimeout = []string{release}, 5*time.Second
		next, err := service.Deploy(&d, name, e, r.catalog(name), list[service.Revision](r, service.KindRevision, name))
		more(&next)
		return next, err
	})
}

// A canary has 10% when somebody applies a document with another release, all
// traffic, one instance and other host names: none of it may reach what serves
// before that release can.
func TestWhatIsAskedBesideAReleaseComesWithItAndIsGoneWithIt(t *testing.T) {
	canary := []service.Target{{Revision: "hello-00001", Percent: 90}, {Percent: 10}}
	document := func(d *service.Desired) {
		d.Traffic, d.Instances, d.HostNames = nil, 1, []string{"new.example"}
	}
	begin := func(r *rig) {
		r.hosts.SetBehaviour(func(_ string, a service.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "broken")}
		})
		r.start(options{warm: time.Hour})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Instances, d.HostNames = []string{"one"}, 3, []string{"old.example"}
		})
		r.serves(20*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.serves(20*time.Second, "hello", "hello-00002")
		r.traffic("hello", canary...)
		r.leads(5*time.Second, "hello", "hello-00001")
	}
	untouched := func(r *rig, when string) {
		r.t.Helper()
		c := r.catalog("hello")
		if len(c.Traffic) != 2 || c.Traffic[0].Percent != 90 || !slices.Contains(c.Hosts, "old.example") || slices.Contains(c.Hosts, "new.example") {
			r.t.Errorf("%s: traffic is %v at %v", when, c.Traffic, c.Hosts)
		}
		if one, two := len(r.live("hello-00001")), len(r.live("hello-00002")); one != 3 || two != 3 {
			r.t.Errorf("%s: %d and %d instances are live", when, one, two)
		}
	}
	t.Run("it fails and is aborted", func(t *testing.T) {
		inRegion(t, 1, func(r *rig) {
			begin(r)
			stop := r.watched("hello", "g1")
			r.edit("hello", "broken", document)
			r.within(time.Minute, "the release fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
			time.Sleep(20 * time.Second)
			untouched(r, "after the failure")
			if err := r.abort("hello"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			untouched(r, "aborted")
			if d := r.desired("hello"); !slices.Equal(d.Traffic, canary) || d.Instances != 3 || !slices.Equal(d.HostNames, []string{"old.example"}) || d.PreviousSettings != nil {
				t.Errorf("what is asked for is %+v", d)
			}
			stop()
		})
	})
	t.Run("a rollback ends it", func(t *testing.T) {
		inRegion(t, 1, func(r *rig) {
			begin(r)
			r.edit("hello", "broken", document)
			r.within(time.Minute, "the release fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
			if _, err := r.rollback("hello", ""); err != nil {
				t.Fatal(err)
			}
			r.leads(20*time.Second, "hello", "hello-00001")
			if d := r.desired("hello"); d.Instances != 3 || !slices.Equal(d.HostNames, []string{"old.example"}) || len(r.live("hello-00001")) != 3 {
				t.Errorf("what is asked for is %+v", d)
			}
		})
	})
	t.Run("a person changes it meanwhile", func(t *testing.T) {
		inRegion(t, 1, func(r *rig) {
			begin(r)
			r.edit("hello", "broken", document)
			r.within(time.Minute, "the release fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
			r.traffic("hello", service.Target{Revision: "hello-00001", Percent: 100})
			r.verb("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(2, service.Author{}) })
			r.within(20*time.Second, "it is so for what serves", func() bool {
				c := r.catalog("hello")
				return len(c.Traffic) == 1 && c.Serves("hello-00001") && len(r.live("hello-00001")) == 2
			})
		})
	})
	t.Run("it succeeds", func(t *testing.T) {
		inRegion(t, 1, func(r *rig) {
			begin(r)
			r.edit("hello", "three", document)
			r.serves(20*time.Second, "hello", "hello-00003")
			if c := r.catalog("hello"); len(c.Traffic) != 1 || !slices.Contains(c.Hosts, "new.example") || slices.Contains(c.Hosts, "old.example") || len(r.live("hello-00003")) != 1 {
				t.Errorf("it serves by %+v with %d instances", c, len(r.live("hello-00003")))
			}
		})
	})
}

func TestAnUndoThatWaitsIsTriedAtOnceForALaterIntent(t *testing.T) {
	inRegion(t, 1, func(r *rig) {
		r.start(options{})
		r.swap("hello", "one")
		r.serves(10*time.Second, "hello", "hello-00001")
		alone := r.oneAtATime("hello")
		// Only a platform failure makes the compensation back off.
		r.hosts.SetBehaviour(func(string, service.Assignment) hosttest.Behaviour { return hostError })
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, 5*time.Second
		})
		r.within(5*time.Minute, "neither starts", func() bool { return r.deploySaga("hello").Effects["undo"] != "" })
		r.within(time.Hour, "its waits have become long", func() bool { return r.deploySaga("hello").Backoff > 5*time.Minute })
		r.hosts.SetBehaviour(func(string, service.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		r.deploy("hello", "three")
		r.serves(time.Minute, "hello", "hello-00003")
		alone()
	})
}

func TestWhatServesIsLookedAfterWhileADeployIsPaused(t *testing.T) {
	inRegion(t, 1, func(r *rig) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
		r.serves(10*time.Second, "hello", "hello-00001")
		r.edit("hello", "two", func(*service.Desired) {})
		r.within(10*time.Second, "it waits for readiness", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.verb("hello", service.Pause)
		r.within(10*time.Second, "it holds", func() bool { return r.deploySaga("hello").PauseReason != "" })
		stop := r.watched("hello", "g1")
		r.hosts.PowerOff(r.revision("hello-00001").Slots[0].Host)
		r.within(2*time.Minute, "what its host took along is started elsewhere", func() bool { return len(r.live("hello-00001")) == 2 })
		r.route("hello", "hello-00002")
		r.within(time.Minute, "routes that somebody damaged are repaired", func() bool { return r.disagreement("hello") == "" })
		r.verb("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(3, service.Author{}) })
		r.within(time.Minute, "a scale is done", func() bool { return len(r.live("hello-00001")) == 3 })
		if s := r.deploySaga("hello"); s.CurrentStep() != "routes" || s.PauseReason == "" {
			t.Errorf("the deploy went on: %+v", s)
		}
		stop()
		r.verb("hello", service.Resume)
		r.serves(time.Minute, "hello", "hello-00002")
	})
}

func TestWhatLedIsKeptWarmFromWhenItHasNoTrafficAnyMore(t *testing.T) {
	inRegion(t, 1, func(r *rig) {
		r.start(options{warm: 10 * time.Minute})
		r.deploy("hello", "one")
		r.serves(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.serves(10*time.Second, "hello", "hello-00002")
		r.traffic("hello", service.Target{Revision: "hello-00001", Percent: 10}, service.Target{Revision: "hello-00002", Percent: 90})
		r.leads(10*time.Second, "hello", "hello-00002")
		time.Sleep(time.Hour)
		r.traffic("hello", service.Target{Percent: 100})
		r.leads(10*time.Second, "hello", "hello-00002")
		time.Sleep(9 * time.Minute)
		choice, err := r.rollback("hello", "")
		if err != nil || !choice.Warm || choice.Revision != "hello-00001" || len(r.live("hello-00001")) != 1 {
			t.Fatalf("%+v, %v", choice, err)
		}
	})
}

func TestHistoryStaysBoundedWhereEachDeployIsOvertakenByTheNext(t *testing.T) {
	inRegion(t, 1, func(r *rig) {
		r.start(options{})
		r.deploy("hello", "first")
		r.serves(10*time.Second, "hello", "hello-00001")
		most := 0
		for i := range 400 {
			r.deploy("hello", "release-"+string(rune('a'+i%26))+string(rune('a'+i/26)))
			time.Sleep(700 * time.Millisecond)
			most = max(most, len(list[event.Event](r, event.KindEvent, "hello")))
		}
		if most > service.MaxEvents+200 {
			t.Errorf("there were %d lines of history", most)
		}
	})
}
