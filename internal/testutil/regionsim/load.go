package regionsim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"strconv"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// minCrashAge keeps churn away from instances that are still entering rotation.
const minCrashAge = 10 * time.Second

// SetChurn sets the number of instance changes per minute. Half are crashes of random instances, and
// half are their replacements becoming ready.
func (r *Region) SetChurn(perMinute int) { r.churnPerMinute.Store(int64(perMinute)) }

// SetDeployInterval starts a deploy of a random service once per interval. Zero starts no more.
func (r *Region) SetDeployInterval(d time.Duration) { r.deployInterval.Store(int64(d)) }

// SetRowsPerReport sets the number of instances that each subscriber reports on every second.
func (r *Region) SetRowsPerReport(n int) { r.rowsPerReport.Store(int64(n)) }

func (r *Region) churn() {
	var totals []int // running total of the services' sizes
	total := 0
	for _, s := range r.serviceList {
		total += s.size
		totals = append(totals, total)
	}
	due, last := 0.0, time.Now()
	for total > 0 && retry.Sleep(r.ctx, 10*time.Millisecond) {
		now := time.Now()
		due += now.Sub(last).Minutes() * float64(r.churnPerMinute.Load()) / 2
		for last = now; due >= 1; due-- {
			for range 10 {
				if r.failOne(r.serviceList[sort.SearchInts(totals, 1+rand.N(total))], Exit, minCrashAge) != nil {
					break
				}
			}
		}
	}
}

// Fault is a way in which an instance fails.
type Fault int32

const (
	Exit        Fault = iota // its host reports that, and restarts it
	ClosedPort               // it gets no requests, so only probers find out
	GreyFailure              // half of its requests fail, while it passes probes
)

// failOne tries to give a fault to a random instance of s that is in rotation, and returns it or nil. It spares a
// service that has lost half its instances, so that an empty view is never correct.
func (r *Region) failOne(s *service, fault Fault, minAge time.Duration) *instance {
	v := s.newestView()
	if v == nil || len(v.Endpoints) == 0 {
		return nil
	}
	e := v.Endpoints[rand.N(len(v.Endpoints))]
	inst := r.instance(e.ID)
	if inst == nil || e.Weight == 0 || fault != Exit && r.isIdle(e.ID) != (fault == ClosedPort) {
		return nil
	}
	survivors, enough := 0, min(max(2, s.size/2), 20)
	for i := 0; i < len(v.Endpoints) && survivors < enough; i++ {
		if other := r.instance(v.Endpoints[i].ID); other != nil && other != inst && other.serves() && v.Endpoints[i].Weight > 0 {
			survivors++
		}
	}
	if survivors < enough || !inst.host.fail(inst, fault, minAge) {
		return nil
	}
	return inst
}

func (inst *instance) serves() bool {
	return inst.listening.Load() && !inst.host.region.zoneIsLost(inst.host.zone)
}

// FailOneOfEachService gives a fault to one instance of each service that can spare one, and returns their number.
// restart ends the faults other than exits, and must be called once.
func (r *Region) FailOneOfEachService(fault Fault, interval time.Duration) (n int, restart func()) {
	var failed []*instance
	r.numFaulty.Add(1)
	for _, s := range r.serviceList {
		for range 100 {
			if inst := r.failOne(s, fault, 0); inst != nil {
				failed = append(failed, inst)
				break
			}
		}
		time.Sleep(interval)
	}
	return len(failed), func() {
		for _, inst := range failed {
			inst.host.fail(inst, Exit, 0)
		}
		r.numFaulty.Add(-1)
	}
}

func (r *Region) redeploy() {
	random := rand.New(rand.NewPCG(r.cfg.Seed, 1))
	order := random.Perm(len(r.serviceList))
	var last time.Time
	for n := 0; len(order) > 0 && retry.Sleep(r.ctx, 100*time.Millisecond); {
		if interval := time.Duration(r.deployInterval.Load()); interval == 0 || time.Since(last) < interval {
			continue
		}
		s := r.serviceList[order[n%len(order)]]
		n, last = n+1, time.Now()
		r.running.Go(func() {
			if err := r.Deploy(r.ctx, s.name, s.size); err == nil {
				r.counters.deploys.Add(1)
			} else if r.ctx.Err() == nil {
				r.counters.failedDeploys.Add(1)
				r.deployErrors.add(err)
				r.cfg.Logf("%v", err)
			}
		})
	}
}

// Deploy creates a service or a new revision of it through the API, and waits for the deploy to finish.
func (r *Region) Deploy(ctx context.Context, name string, instances int) error {
	var generation int32
	current, err := r.Services.GetService(ctx, &pb.GetServiceRequest{Service: name})
	if err == nil {
		generation = current.GetService().GetGeneration()
	} else if connect.CodeOf(err) != connect.CodeNotFound {
		return fmt.Errorf("cannot read %s: %w", name, err)
	} else if err := r.turnOffRehearsals(ctx, name); err != nil {
		return fmt.Errorf("cannot configure %s: %w", name, err)
	}
	template := &pb.Template{Command: []string{"/usr/bin/simulated"}, Env: map[string]string{"BUILD": strconv.Itoa(int(generation))}, Concurrency: 80}
	written, err := r.Services.Deploy(ctx, &pb.DeployRequest{Service: name, ExpectedGeneration: generation, Template: template, Instances: int32(instances)})
	if err != nil {
		return fmt.Errorf("cannot deploy %s: %w", name, err)
	}
	for {
		result, err := r.watch(ctx, name, written.GetGeneration())
		switch {
		case result.GetOutcome() == "done":
			return nil
		case result != nil && result.GetRetryAt() == nil:
			return fmt.Errorf("the deploy of %s ended as %s in step %s: %s", name, result.GetOutcome(), result.GetStep(), result.GetReason())
		case result != nil:
			r.cfg.Logf("the deploy of %s will be retried: %.120q", name, result.GetReason())
			retry.Sleep(ctx, time.Until(result.GetRetryAt().AsTime()))
		}
		if !retry.Sleep(ctx, time.Second) { // the leader may be changing
			return fmt.Errorf("cannot follow the deploy of %s: %v: %w", name, err, ctx.Err())
		}
	}
}

// turnOffRehearsals keeps the real gateway from calling a service's instances. Nothing listens at their addresses, so it
// would report them as failing.
func (r *Region) turnOffRehearsals(ctx context.Context, name string) error {
	settings := &pb.ServiceSettings{Policy: &pb.ServicePolicy{NoRehearsal: true}}
	_, err := r.resources.ApplyResources(ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{apikind.New(name, settings)}})
	if connect.CodeOf(err) == connect.CodeInvalidArgument {
		return nil // a benchmark is comparing with a release that has no rehearsals
	}
	return err
}

// watch returns the result of a generation, or nil and the reason that the stream ended early.
func (r *Region) watch(ctx context.Context, name string, generation int32) (*pb.DeploymentResult, error) {
	stream, err := r.Services.WatchDeployment(ctx, &pb.WatchDeploymentRequest{Service: name, Generation: generation, Kind: "deploy"})
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	for stream.Receive() {
		if result := stream.Msg().GetResult(); result != nil {
			return result, nil
		}
	}
	return nil, stream.Err()
}

// await polls until obstacle returns the empty string, and logs its result every ten seconds.
func (r *Region) await(ctx context.Context, obstacle func() string) error {
	for logged := time.Now(); ; {
		text := obstacle()
		if text == "" {
			return nil
		}
		if time.Since(logged) > 10*time.Second {
			logged = time.Now()
			r.cfg.Logf("waiting: %s; %d streams have ended", text, r.Counters().Disconnects)
		}
		if !retry.Sleep(ctx, 250*time.Millisecond) {
			return fmt.Errorf("%s: %w", text, ctx.Err())
		}
	}
}

// AwaitPropagated waits until every subscriber has seen every crash, and the replacement of each crashed
// instance if additions is set.
func (r *Region) AwaitPropagated(ctx context.Context, additions bool) error {
	if additions {
		retry.Sleep(ctx, 2*(restartDelay+StartupTime))
	}
	return r.await(ctx, func() string {
		n, example := 0, ""
		for _, s := range r.serviceList {
			s.mu.Lock()
			s.dropReplacedLocked()
			for key := range s.pending {
				if additions || key.kind == withdrawal {
					n, example = n+1, s.name+"/"+key.instance
				}
			}
			s.mu.Unlock()
		}
		if n == 0 {
			return ""
		}
		return fmt.Sprintf("%d changes have not reached all subscribers, such as that of %s", n, example)
	})
}

// AwaitConverged waits until every subscriber is connected and has views that put all of each service's
// instances in rotation, and no others. Stop the churn and restore all zones first.
func (r *Region) AwaitConverged(ctx context.Context) error {
	return r.await(ctx, func() string {
		connected := slices.DeleteFunc(slices.Clone(r.subscribers), func(s *subscriber) bool { return !s.connected.Load() })
		if len(connected) < len(r.subscribers) {
			return fmt.Sprintf("%d of %d subscribers are connected", len(connected), len(r.subscribers))
		}
		for _, s := range r.serviceList {
			if text := s.divergence(); text != "" {
				return s.name + " " + text
			}
		}
		return ""
	})
}

// divergence describes how a subscriber's view differs from the instances that exist, if any does.
func (s *service) divergence() string {
	var checked *cachedView
	for _, sub := range s.subscriptions {
		v := sub.view.Load()
		switch {
		case v == nil:
			return "has a subscriber without a view"
		case v == checked:
			continue
		case v.inRotation < s.size:
			return fmt.Sprintf("has %d of %d instances in rotation at version %s", v.inRotation, s.size, v.Version)
		}
		for _, e := range v.Endpoints {
			if inst := s.region.instance(e.ID); e.Weight > 0 && (inst == nil || !inst.serves()) {
				return fmt.Sprintf("has the stopped instance %s in rotation at version %s", e.ID, v.Version)
			}
		}
		checked = v
	}
	return ""
}
