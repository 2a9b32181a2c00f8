package host

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file gives ports to the pods of a Kubernetes runtime, and finds them again, since they outlive the host's state
// directory. See docs/adr/0104.

// podBootID stands in for the machine's boot ID, because pods outlive a reboot.
const podBootID = "kubernetes"

// podRecord is what a host with an empty state directory needs to take over a pod. It is kept in the pod's Secret.
type podRecord struct {
	Instance instanceRecord `json:"instance"`
	APIToken string         `json:"apiToken"`
	// Secrets has the entries of the [secretCache] that the instance's template needs.
	Secrets map[string]workload.SecretValues `json:"secrets,omitempty"`
}

// backupRecord returns the copy of an instance's record that its driver keeps.
func (l *launcher) backupRecord(r instanceRecord) ([]byte, error) {
	if l.pods == nil {
		return json.Marshal(r)
	}
	return json.Marshal(podRecord{Instance: r, APIToken: l.instanceAPI.Token(r.ID), Secrets: l.secrets.Export(r.Assignment.Template)})
}

// podPort returns the port on which a pod listens. As on a host, it is arbitrary unless the template or the image
// has one. A client with an outdated view then rarely reaches another pod that has taken over the address.
func (c Config) podPort(t workload.Template) int {
	return cmp.Or(t.Container.Port, t.Container.ExposedPort, c.PortFirst+rand.IntN(c.PortLast-c.PortFirst+1))
}

// firstNodePort is where the range of Kubernetes' NodePort services begins.
const firstNodePort = 30000

// nodePort returns the port on which the proxy on a new pod's node accepts mutual TLS for it. The node is not known
// yet, so the port differs from those of all other instances if it can. Ports are taken in turn, because an
// instance that is being launched is not listed.
func (sv *supervisor) nodePort() int {
	first, last := sv.cfg.PortFirst, sv.cfg.PortLast
	if first < firstNodePort {
		last = min(last, firstNodePort-1)
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	taken, n := map[int]bool{}, last-first+1
	for _, inst := range sv.table.instances {
		taken[inst.rec.Port] = true
	}
	port := cmp.Or(sv.lastNodePort, first+rand.IntN(n))
	for range n {
		if port = first + (port-first+1)%n; !taken[port] {
			break
		}
	}
	sv.lastNodePort = port
	return port
}

// findPods is like findInstances. It adds the slots that only the pods still know of to lostSlots.
func (l *launcher) findPods(ctx context.Context, records map[string]instanceRecord, lostSlots map[string]bool) ([]foundInstance, error) {
	stored := map[string]workload.Template{}
	for id, r := range records {
		stored[id] = r.Assignment.Template
	}
	backups, err := l.pods.Load(ctx, stored)
	if err != nil {
		return nil, err
	}
	restored := map[string]bool{}
	for id, content := range backups {
		var backup podRecord
		if json.Unmarshal(content, &backup) != nil || backup.Instance.Check(id) != nil {
			backup = podRecord{Instance: instanceRecord{ID: id, Boot: podBootID}} // it serves only to clean up
		}
		l.instanceAPI.Accept(id, backup.APIToken)
		if err := l.secrets.Import(backup.Secrets); err != nil {
			return nil, err
		}
		if records[id].ID == "" {
			records[id], restored[id] = backup.Instance, true
		}
	}
	var found []foundInstance
	for _, id := range slices.Sorted(maps.Keys(records)) {
		f := foundInstance{rec: records[id], restored: restored[id]}
		l.pods.Assume(id, f.rec.Assignment, f.rec.Pod)
		if f.proc, err = l.pods.Adopt(l.ref(f.rec)); err != nil {
			return nil, err
		}
		status, _ := f.proc.(*kube.Pod).Status()
		f.rec.Assignment.Token = cmp.Or(f.proc.(*kube.Pod).SavedToken(), f.rec.Assignment.Token)
		// The pod's successor needs the certificate, also while the control plane is down.
		dir, files := l.certs.CacheDir(certHolder(f.rec.Assignment)), f.proc.(*kube.Pod).Identity()
		if cached, _ := credential.Exists(dir); !cached && files.Cert != nil && f.rec.Assignment.Service != "" {
			_ = files.Write(dir) // otherwise a new one is requested
		}
		f.rec.Announced = f.rec.Announced || status.WasReady
		if a := f.rec.Assignment; f.restored && a.Slot != "" && !f.rec.OneOff && !status.Deleted && (!status.Exited || a.RunsTasks()) {
			lostSlots[a.Slot] = true
		}
		found = append(found, f)
	}
	return found, nil
}

// assumePods takes over the pods that only the leader knows of, because the host has lost its state directory and cannot
// read their namespace. That must precede the first report, which would otherwise take them out of service.
func (sv *supervisor) assumePods(pods []*pb.UnreadablePod) {
	known := sv.table.slotNames()
	var found []foundInstance
	for _, p := range pods {
		r := recordOfPod(p)
		if slices.Contains(known, r.Assignment.Slot) || !r.Pod.IP.IsValid() || r.Check(r.ID) != nil || !statedir.SafeName().MatchString(r.ID) {
			continue
		}
		r.Dir = sv.dir.Path(dirWork, r.ID)
		sv.launcher.pods.Assume(r.ID, r.Assignment, r.Pod)
		if proc, err := sv.launcher.pods.Adopt(sv.launcher.ref(r)); err == nil {
			found = append(found, foundInstance{rec: r, restored: true, proc: proc})
		}
	}
	lost := map[string]bool{}
	for _, f := range found {
		lost[f.rec.Assignment.Slot] = true
	}
	// A slot that was supervised before it had its instance would start another.
	sv.starting.Lock()
	defer sv.starting.Unlock()
	sv.files.addMissingSlots(inferSlots(found, lost, sv.cfg.Name))
	for _, f := range found {
		sv.adoptRunning(f)
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	for name := range lost {
		if s := sv.table.slots[name]; notify.IsClosed(sv.started) && !sv.table.closing {
			sv.slotWorkers.Go(func() { sv.supervise(s) })
		}
	}
}

// recordOfPod rebuilds an instance's record from what the leader knows. Its Pod has no IP if an address is invalid.
func recordOfPod(p *pb.UnreadablePod) instanceRecord {
	last := p.GetReport()
	addr, _ := netip.ParseAddrPort(last.GetAddress())
	r := instanceRecord{
		ID: last.GetId(), Assignment: assignmentFromProto(p.GetAssignment()), Restarts: int(last.GetRestarts()), Port: int(addr.Port()),
		Pod: kube.Location{IP: addr.Addr(), Node: last.GetNode(), Zone: last.GetZone()}, Announced: true, Boot: podBootID,
	}
	if r.Assignment.Template.MTLS {
		own, _ := netip.ParseAddrPort(last.GetPodAddress())
		r.Pod.IP, r.Pod.NodeIP, r.BackendPort = own.Addr(), addr.Addr(), int(own.Port())
	}
	return r
}

// podTokens returns the assignment tokens that a host with an empty state directory would find.
func (t *slotTable) podTokens() map[*kube.Pod]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	tokens := map[*kube.Pod]string{}
	for _, inst := range t.instances {
		if pod, ok := inst.proc.(*kube.Pod); ok && inst.running() {
			tokens[pod] = cmp.Or(pod.SavedToken(), inst.rec.Assignment.Token)
		}
	}
	return tokens
}

// paused returns why the host cannot start or stop pods, or "".
func (l *launcher) paused() string {
	if l.pods == nil {
		return ""
	}
	return l.pods.Paused()
}

// awakeSlots returns the assignments that should have an instance.
func (t *slotTable) awakeSlots() (all []workload.Assignment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.slots {
		if s.rec.Stop == nil && !s.asleep() {
			all = append(all, s.rec.Assignment)
		}
	}
	return all
}
