package volumereturn

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	checkInterval = 500 * time.Millisecond
	// A failed import is repeated after a delay that doubles.
	firstRetryDelay, maxRetryDelay = 2 * time.Second, 5 * time.Minute
)

// Cluster is what a [Returner] acts on.
type Cluster interface {
	// ClusterState returns nil until the leader has loaded it.
	ClusterState() *service.ClusterState
	// Restore imports an archive, and returns the volume's host. Without replace, it keeps any data.
	Restore(ctx context.Context, volume string, archive io.Reader, replace bool) (host string, _ error)
	RetireHost(ctx context.Context, name string) error
}

// Returner is the leader's component that imports the volumes in Dir.
type Returner struct {
	Dir     Dir
	Cluster Cluster
	Store   store.Reader
	// OwnHosts lists the hosts that run in this process, as with `fairlead up`. They are never retired.
	OwnHosts []string
	Log      *slog.Logger

	mu      sync.Mutex
	waiting map[string]string // why, by volume
}

// step is what to do next about a volume.
type step int

const (
	discard     step = iota // its data has survived, or the user has given it up
	importIt                // its data is gone
	awaitHost               // its host may have newer data
	awaitChoice             // another host has data that may be newer
)

func nextStep(cs *service.ClusterState, name string) step {
	v := cs.Volume(name)
	host := cs.Hosts[v.Host]
	switch problem := volume.Problem(cs, name); {
	case !v.Managed:
		return discard
	case problem != volume.HostRetired && !(host.Connected && host.Reported):
		return awaitHost
	case problem != volume.HostRetired && slices.Contains(host.ManagedVolumes, name):
		return discard
	case len(volume.Copies(cs, name, v.Host)) > 0:
		return awaitChoice
	}
	return importIt
}

// absentHosts returns the stored hosts that have not connected, and whether another one could take their volumes.
func absentHosts(cs *service.ClusterState, stored []fleet.Host) (absent []string, replaceable bool) {
	for _, record := range stored {
		switch h := cs.Hosts[record.Name]; {
		case h.Kubernetes || record.Retired || cs.IsRetired(record.Name):
		case h.Connected:
			replaceable = true
		case !h.Reported:
			absent = append(absent, record.Name)
		}
	}
	return absent, replaceable
}

// Lead implements [leader.Component].
func (r *Returner) Lead(t *leader.Term) {
	waiting := map[string]string{}
	for _, name := range r.Dir.Volumes() {
		waiting[name] = "the control plane has just started"
	}
	r.mu.Lock()
	r.waiting = waiting
	r.mu.Unlock()
	if _, err := os.Stat(string(r.Dir)); err == nil {
		t.Go(r.run)
	}
}

// lostHosts returns the hosts to retire unless they connect. No timer adds to them: a host that has survived cannot
// connect until it is told the new address, and has newer data than the backup.
func (r *Returner) lostHosts() []string {
	var plan Plan
	if err := fsutil.ReadJSON(filepath.Join(string(r.Dir), filePlan), &plan); err != nil {
		r.Log.Warn("cannot read the plan of the restore; no host will be retired", "error", err)
	}
	lost := plan.Lost
	if len(r.OwnHosts) > 0 {
		lost = append(lost, plan.Former...)
	}
	return slices.DeleteFunc(lost, func(host string) bool { return slices.Contains(r.OwnHosts, host) })
}

func (r *Returner) run(ctx context.Context) {
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.waiting = nil
	}()
	var backoff time.Duration
	for lost := r.lostHosts(); r.Busy() || len(lost) > 0; {
		if !retry.Sleep(ctx, max(checkInterval, backoff)) {
			return
		}
		var err error
		if lost, err = r.advance(ctx, lost); err != nil && ctx.Err() == nil {
			r.Log.Warn("cannot restore a volume; will retry", "error", err)
			backoff = retry.Double(backoff, firstRetryDelay, maxRetryDelay)
		} else {
			backoff = 0
		}
	}
	if err := r.Dir.Remove(); err != nil {
		r.Log.Warn("cannot delete the restored volumes' directory", "error", err)
	}
}

// advance returns those of the lost hosts that have neither connected nor been retired.
func (r *Returner) advance(ctx context.Context, lost []string) (_ []string, failure error) {
	cs := r.Cluster.ClusterState()
	if cs == nil || cs.HostsArriving {
		return lost, nil
	}
	stored, err := records.List(ctx, r.Store, service.KindHost, "")
	if err != nil {
		return lost, err
	}
	absent, replaceable := absentHosts(cs, stored)
	lost = slices.DeleteFunc(lost, func(host string) bool { return !slices.Contains(absent, host) })
	causes := map[string]string{} // why each absent host is not retired
	for _, host := range absent {
		if slices.Contains(lost, host) {
			causes[host] = r.retire(ctx, host, replaceable)
		} else {
			causes[host] = awaitedHost(host)
		}
	}
	// The writer of a lost volume waits for every host, since any may have newer data. So does its import.
	for _, name := range r.Dir.Volumes() {
		if len(absent) == 0 || nextStep(cs, name) == discard {
			failure = cmp.Or(failure, r.advanceVolume(ctx, name))
		} else {
			r.explain(name, cmp.Or(causes[volume.HostOf(cs, name)], causes[absent[0]]))
		}
	}
	return lost, failure
}

func awaitedHost(host string) string {
	return fmt.Sprintf("host %s is not connected, and may have newer data. If it has survived, set its `control` to this control plane's address, "+
		"and restart it. If it is lost, run `fairlead cluster hosts retire %[1]s`, and the backup's copy is used", host)
}

// retire tries to retire a lost host, and says what its volumes wait for.
func (r *Returner) retire(ctx context.Context, host string, replaceable bool) string {
	hold, _, _, err := records.Get(ctx, r.Store, policy.KindHold, apikind.Singleton)
	switch {
	case err != nil:
		return err.Error()
	case hold.AwaitsConfirmation():
		return "host " + host + " is lost, and will be retired after `fairlead cluster confirm`"
	case !replaceable:
		return "host " + host + " is lost, and will be retired once another has connected"
	}
	if err := r.Cluster.RetireHost(ctx, host); err != nil { // as long as its instances may be serving
		return err.Error()
	}
	r.Log.Warn("retired a lost host; its volumes return from the backup", "host", host)
	return "host " + host + " has just been retired"
}

func (r *Returner) advanceVolume(ctx context.Context, name string) error {
	cs := r.Cluster.ClusterState()
	if cs == nil {
		return nil
	}
	switch host := volume.HostOf(cs, name); nextStep(cs, name) {
	case awaitHost:
		r.explain(name, awaitedHost(host))
		return nil
	case awaitChoice:
		r.explain(name, volume.LostDataHint(cs, name))
		return nil
	case importIt:
		r.explain(name, "it is being imported")
		err := r.Dir.read(name, func(archive io.Reader) (err error) {
			host, err = r.Cluster.Restore(ctx, name, archive, false)
			return err
		})
		if err != nil {
			r.explain(name, err.Error())
			return err
		}
		r.Log.Info("restored a volume from the backup", "volume", name, "host", host)
	case discard:
		r.Log.Info("a volume does not need its data from the backup", "volume", name)
	}
	if err := os.Remove(r.Dir.archive(name)); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.waiting, name)
	return nil
}

func (r *Returner) explain(volume, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting[volume] = why
}

// Busy reports whether a volume has yet to return.
func (r *Returner) Busy() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.waiting) > 0
}

// Alerts implements [leader.Alerter].
func (r *Returner) Alerts() (out condition.Alerts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(r.waiting)) {
		out.Raise(condition.VolumeNotRestored, "Volume {volume} has yet to return from the restored backup: {cause}.", name, r.waiting[name])
	}
	return out
}
