package crashpoints_test

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// operation is a scenario: its setup, a request, and the state that the cluster must converge to.
type operation struct {
	name    string
	prepare func(w *cluster)
	request func(w *cluster)
	want    expected
	// followUp, if set, runs after convergence, for example to abort a failing release.
	followUp   func(w *cluster)
	wantFinal  expected
	pool       bool // the workload is a worker pool, which has no routes
	unserved   bool // the service may become unavailable
	exclusive  bool // two revisions may never run at once
	sleeps     bool // the service scales to zero, and gets requests only when the operation sends them
	discovery  bool // run the discovery engine and wait for its verdict on new instances
	longOutage bool // a crashed controller is always replaced late
	// job, if set, is run against the job controller, and the other fields except name are unused.
	job *jobScenario
}

func allOperations() []operation {
	return slices.Concat(operations(), releaseFailureOperations(), jobOperations())
}

func allTrafficTo(release string, instances, revisions int) expected {
	return expected{traffic: map[string]int{release: 100}, instances: instances, revisions: revisions}
}

func (w *cluster) deployFirst(edit func(d *service.Desired)) {
	w.editDesired(func(d *service.Desired) {
		d.Template.Command = []string{"one"}
		edit(d)
	})
	n := 1
	w.editDesired(func(d *service.Desired) { n = d.Instances })
	w.must("the first deploy", w.converge(time.Minute, func() string { return w.checkState(allTrafficTo("one", n, 1)) }))
}

func deployOne(w *cluster) { w.deployFirst(func(*service.Desired) {}) }

// deployTwo deploys two releases. The first stays warm for the rollback window.
func deployTwo(w *cluster) {
	deployOne(w)
	w.release("two")
	w.must("the second deploy", w.converge(time.Minute, func() string {
		f := w.snapshot()
		if f.catalog.Latest != "hello-00002" || f.catalog.ObservedGeneration != f.desired.Generation {
			return "the second revision is not serving"
		}
		return ""
	}))
}

// deployTwoAndCollect is like deployTwo, but waits until the first revision is collected.
func deployTwoAndCollect(w *cluster) {
	deployTwo(w)
	w.must("the collection", w.converge(2*time.Minute, func() string { return w.checkState(allTrafficTo("two", 1, 2)) }))
}

func breakReleaseTwo(w *cluster) {
	w.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
		return hosttest.Behaviour{ReadyAfter: readyAfter, NeverListens: len(a.Template.Command) > 0 && a.Template.Command[0] == "two"}
	})
}

// command computes the next desired state, as a call of the API does.
type command func(d service.Desired, c service.Catalog, revs []service.Revision, sagas []saga.Record) (service.Desired, error)

func (w *cluster) applyCommand(f command) {
	if err := w.tryCommand(f); err != nil {
		w.t.Fatal(err)
	}
}

func (w *cluster) tryCommand(f command) error {
	facts := w.snapshot()
	var revs []service.Revision
	for _, r := range facts.revisions {
		revs = append(revs, r)
	}
	next, err := f(*facts.desired, facts.catalog, revs, facts.sagas)
	if err == nil {
		w.editDesired(func(d *service.Desired) { *d = next })
	}
	return err
}

func rollback(w *cluster) {
	w.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
		choice, err := service.ChooseRollback(d, c, revs, "")
		return service.Rollback(d, c, choice, revs), err
	})
}

func abort(w *cluster) { w.applyCommand(service.Abort) }

func restart(w *cluster) {
	w.editDesired(func(d *service.Desired) { *d = d.Restart(service.Author{}) })
}

// deployFailing deploys a release that never becomes ready, and scales up in the same request.
func deployFailing(w *cluster) {
	w.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
		e := service.DeployEdit{Template: d.Template, Instances: 2}
		e.Template.Command, e.Template.ReadyTimeout = []string{"two"}, 5*time.Second
		return service.Deploy(&d, d.Service, e, c, revs)
	})
}

func scaleTo(n int) func(w *cluster) {
	return func(w *cluster) { w.editDesired(func(d *service.Desired) { d.Instances = n }) }
}

func withSharedGroup(d *service.Desired) { d.Template.Group = "workers" }

func withExclusiveHandover(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }

func asPool(d *service.Desired) { d.Template.Kind, d.Template.Queue = workload.PoolWorkload, "mail" }

func operations() []operation {
	failed := allTrafficTo("one", 1, 2)
	failed.failed = true
	split := expected{traffic: map[string]int{"one": 90, "two": 10}, instances: 1, revisions: 2}
	deployWith := func(edit func(d *service.Desired)) func(w *cluster) { return func(w *cluster) { w.deployFirst(edit) } }
	release := func(w *cluster) { w.release("two") }
	return append([]operation{
		{name: "deploy", prepare: deployOne, request: release, want: allTrafficTo("two", 1, 2), discovery: true},
		{name: "deploy on a shared group", prepare: deployWith(withSharedGroup), request: release, want: allTrafficTo("two", 1, 2)},
		{name: "exclusive deploy", prepare: deployWith(withExclusiveHandover), request: release, want: allTrafficTo("two", 1, 2), exclusive: true, discovery: true},
		{
			name: "exclusive deploy on two hosts", request: release, want: allTrafficTo("two", 3, 2), exclusive: true,
			prepare: deployWith(func(d *service.Desired) { withExclusiveHandover(d); d.Instances = 3 }),
		},
		{
			name: "first exclusive deploy", prepare: deployOne, want: allTrafficTo("two", 1, 2), exclusive: true,
			request: func(w *cluster) {
				w.editDesired(func(d *service.Desired) { withExclusiveHandover(d); d.Template.Command = []string{"two"} })
			},
		},
		{
			name: "restart overtaken by another", prepare: deployOne, want: allTrafficTo("one", 1, 1), discovery: true,
			request: func(w *cluster) { restart(w); time.Sleep(2 * time.Second); w.restartIfCrashed(); restart(w) },
		},
		{
			name: "restart aborted", prepare: deployOne, want: allTrafficTo("one", 1, 1), discovery: true,
			request: func(w *cluster) {
				restart(w)
				time.Sleep(time.Second) // the replacement runs, but has yet to be ready
				abort(w)
			},
		},
		{
			name: "deploy that is never ready", prepare: func(w *cluster) { deployOne(w); breakReleaseTwo(w) }, request: deployFailing, want: failed,
			followUp: abort, wantFinal: allTrafficTo("one", 1, 2),
		},
		{
			name: "exclusive deploy that is never ready", prepare: func(w *cluster) { w.deployFirst(withExclusiveHandover); breakReleaseTwo(w) }, request: deployFailing, want: failed,
			followUp: abort, wantFinal: allTrafficTo("one", 1, 2), exclusive: true,
		},
		{
			name: "deploy overtaken by another", prepare: deployOne,
			request: func(w *cluster) {
				w.release("two")
				time.Sleep(1500 * time.Millisecond)
				w.restartIfCrashed()
				w.release("three")
			}, want: allTrafficTo("three", 1, 3),
		},
		{
			name: "deploy aborted amid its wait", prepare: func(w *cluster) { deployOne(w); breakReleaseTwo(w) },
			request: func(w *cluster) {
				w.release("two")
				w.must("the start of the deploy", w.converge(5*time.Minute, func() string {
					if f := w.snapshot(); len(f.sagas) > 0 && !slices.ContainsFunc(f.sagas, func(s saga.Record) bool { return s.Kind == service.WorkDeploy && s.Subject == "hello-00002" }) {
						return "the deploy has not started"
					}
					return ""
				}))
				abort(w)
			}, want: allTrafficTo("one", 1, 2),
		},
		{
			name: "deploy paused and resumed", prepare: deployOne,
			request: func(w *cluster) {
				w.editDesired(func(d *service.Desired) { d.Template.Command, d.Paused = []string{"two"}, true })
				time.Sleep(5 * time.Second)
				w.restartIfCrashed()
				w.editDesired(func(d *service.Desired) { d.Paused = false })
			}, want: allTrafficTo("two", 1, 2),
		},
		{
			name: "deploy with a gateway cut off", prepare: func(w *cluster) {
				deployOne(w)
				w.partitioned = true
				w.gateways.Gateway("g2").Partition()
			},
			request: release, want: expected{traffic: map[string]int{"two": 100}, instances: 1, revisions: 2, partitioned: true},
			followUp: func(w *cluster) { w.partitioned = false; w.gateways.Gateway("g2").Heal() }, wantFinal: allTrafficTo("two", 1, 2),
		},
		{
			name: "split", prepare: deployTwo,
			request: func(w *cluster) {
				w.applyCommand(func(d service.Desired, _ service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
					return service.SetTraffic(d, []service.Target{{Revision: "hello-00001", Percent: 90}, {Revision: "hello-00002", Percent: 10}}, nil, revs)
				})
			}, want: split,
		},
		{name: "rollback to a warm revision", prepare: deployTwo, request: rollback, want: allTrafficTo("one", 1, 2)},
		{name: "rollback to a collected revision", prepare: deployTwoAndCollect, request: rollback, want: allTrafficTo("one", 1, 2), discovery: true},
		{
			name: "exclusive rollback", prepare: func(w *cluster) {
				w.deployFirst(withExclusiveHandover)
				w.release("two")
				w.must("the second deploy", w.converge(2*time.Minute, func() string { return w.checkState(allTrafficTo("two", 1, 2)) }))
			},
			request: rollback, want: allTrafficTo("one", 1, 2), exclusive: true,
		},
		{name: "scale up", prepare: deployOne, request: scaleTo(3), want: allTrafficTo("one", 3, 1), followUp: scaleTo(1), wantFinal: allTrafficTo("one", 1, 1), discovery: true},
		{name: "restart", prepare: deployOne, request: restart, want: allTrafficTo("one", 1, 1), discovery: true},
		{
			name: "exclusive restart", prepare: deployWith(withExclusiveHandover), exclusive: true,
			request: restart, want: allTrafficTo("one", 1, 1),
		},
		{
			name: "change of host names", prepare: deployOne,
			request: func(w *cluster) { w.editDesired(func(d *service.Desired) { d.HostNames = []string{"x.example"} }) }, want: allTrafficTo("one", 1, 1),
		},
		{name: "pool deploy", pool: true, prepare: deployWith(asPool), request: release, want: allTrafficTo("two", 1, 2)},
		{
			name: "pool deploy that is never ready", pool: true, prepare: func(w *cluster) { w.deployFirst(asPool); breakReleaseTwo(w) },
			request: deployFailing, want: failed, followUp: abort, wantFinal: allTrafficTo("one", 1, 2),
		},
		{
			name: "pool rollback", pool: true, discovery: true, prepare: func(w *cluster) {
				w.deployFirst(asPool)
				w.release("two")
				w.must("the second deploy", w.converge(time.Minute, func() string { return w.checkState(allTrafficTo("two", 1, 2)) }))
			},
			request: rollback, want: allTrafficTo("one", 1, 2),
		},
		{
			name: "exclusive pool deploy", pool: true, exclusive: true, request: release, want: allTrafficTo("two", 1, 2),
			prepare: deployWith(func(d *service.Desired) { asPool(d); withExclusiveHandover(d) }),
		},
		{name: "collection", prepare: deployTwo, request: func(*cluster) {}, want: allTrafficTo("two", 1, 2)},
		{
			name: "delete", prepare: deployOne, discovery: true, request: func(w *cluster) { w.editDesired(func(d *service.Desired) { d.Deleted = true }) },
			want: expected{deleted: true}, unserved: true,
			followUp: func(w *cluster) {
				w.editDesired(func(d *service.Desired) {
					*d = service.Desired{Service: name, Instances: 1, Template: workload.Template{Command: []string{"one"}}}
				})
			}, wantFinal: allTrafficTo("one", 1, 1),
		},
	}, slices.Concat(autoscalingOperations(), sleepOperations(), rolloutOperations(), releaseOperations())...)
}
