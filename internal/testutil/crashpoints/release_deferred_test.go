package crashpoints_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// deployMigrating deploys a release with the release command "migrate ARGS" and the flags in e.
func (w *cluster) deployMigrating(release, args string, e service.DeployEdit) {
	w.hosts.SetBehaviour(behave)
	w.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, sagas []saga.Record) (service.Desired, error) {
		e.Template = d.Template
		e.Template.Command, e.Template.ReleaseCommand = []string{release}, strings.Fields("migrate "+args)
		return service.Deploy(new(d.WithoutFailedSplit(c, revs, sagas)), d.Service, e, c, revs)
	})
}

// stage deploys "one", and then "two" without traffic.
func (w *cluster) stage(args string) {
	w.staged = "hello-00002"
	deployOne(w)
	w.deployMigrating("two", args, service.DeployEdit{NoTraffic: true})
	w.must("the deploy without traffic", w.converge(time.Minute, func() string {
		if f := w.snapshot(); f.catalog.Latest != "hello-00002" || f.catalog.ObservedGeneration != f.desired.Generation {
			return "it has not finished"
		}
		return ""
	}))
	if len(w.hosts.TaskRuns()) > 0 {
		w.t.Fatal("a revision without traffic has run its release command")
	}
}

// hasTraffic reports whether a gateway sends a share of the requests to a revision.
func (w *cluster) hasTraffic(revision string) bool {
	for _, g := range []string{"g1", "g2"} {
		route, _ := w.gateways.Gateway(g).Table().Route(name)
		for _, s := range route.Splits {
			if s.Revision == revision && s.Percent > 0 {
				return true
			}
		}
	}
	return false
}

func sendTrafficToLatest(w *cluster) {
	w.applyCommand(func(d service.Desired, _ service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
		return service.SetTraffic(d, []service.Target{{Percent: 100}}, nil, revs)
	})
}

func deferredReleaseOperation() operation {
	return operation{
		name: "deferred release command", prepare: func(w *cluster) { w.stage("3s") },
		request: sendTrafficToLatest, want: allTrafficTo("two", 1, 2).after("ok"),
	}
}

func TestDeferredReleaseCommand(t *testing.T) {
	wait := func(d time.Duration) { time.Sleep(d); synctest.Wait() }
	for title, tc := range map[string]struct {
		command string // of the revision without traffic
		then    func(w *cluster)
		serving string
		results string
	}{
		"nothing":        {"1s", func(*cluster) {}, "one", ""},
		"it is promoted": {"5m", sendTrafficToLatest, "two", "ok"},
		"another release takes the traffic": {"1s error", func(w *cluster) {
			w.deployMigrating("three", "1s", service.DeployEdit{})
		}, "three", "ok"},
		"it is deployed again with traffic": {"1s", func(w *cluster) { w.deployMigrating("two", "1s", service.DeployEdit{}) }, "two", "ok"},
		"it is deployed again with --run-release": {"1s", func(w *cluster) {
			w.deployMigrating("two", "1s", service.DeployEdit{NoTraffic: true, RunRelease: true})
		}, "one", "ok"},
		"it is promoted after --run-release": {"1s", func(w *cluster) {
			w.deployMigrating("three", "1s", service.DeployEdit{NoTraffic: true, RunRelease: true})
			wait(time.Minute)
			sendTrafficToLatest(w)
		}, "three", "ok"},
		"it is promoted while it starts": {"1s", func(w *cluster) {
			w.deployMigrating("three", "1s", service.DeployEdit{NoTraffic: true})
			wait(readyAfter / 2)
			w.deployMigrating("three", "1s", service.DeployEdit{})
		}, "three", "ok"},
		"a rollback names it": {"1s", func(w *cluster) {
			w.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
				choice, err := service.ChooseRollback(d, c, revs, "hello-00002")
				return service.Rollback(d, c, choice, revs), err
			})
		}, "two", "ok"},
		"it fails, and is retried": {"1s error", func(w *cluster) {
			sendTrafficToLatest(w)
			wait(time.Minute)
			retryDeploy(w)
		}, "one", "error, error"},
		"it fails, and a fix is deployed": {"1s error", func(w *cluster) {
			sendTrafficToLatest(w)
			wait(time.Minute)
			w.deployMigrating("three", "5m", service.DeployEdit{})
		}, "three", "error, ok"},
		"it is aborted, and promoted again": {"5m", func(w *cluster) {
			sendTrafficToLatest(w)
			w.awaitReleaseCommands(1)
			abort(w)
			wait(time.Minute)
			sendTrafficToLatest(w)
		}, "two", "stopped, ok"},
	} {
		t.Run(title, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				o := operation{name: title}
				w := newCluster(t, inMemory(t), crashpoints.New(nil), o)
				defer w.close()
				w.stage(tc.command)
				w.watch(o)
				tc.then(w)
				wait(8 * time.Minute)
				route, _ := w.gateways.Gateway("g1").Table().Route(name)
				if len(route.Splits) != 1 || w.snapshot().release(route.Splits[0].Revision) != tc.serving {
					t.Errorf("the gateway sends %s, want all to release %s", service.RouteText(route), tc.serving)
				}
				if got := w.releaseResults(); got != tc.results {
					t.Errorf("the results of release commands are %q, want %q", got, tc.results)
				}
			})
		})
	}
}
