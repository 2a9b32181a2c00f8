package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// This file does for the pods of a Kubernetes runtime what [Host] does for a host's instances. Anyone can give a pod
// an annotation, so only the certificate in its volume says which workload it is. See docs/adr/0104.

// KubeletPodsDir is where the proxy finds the volumes of its node's pods.
const KubeletPodsDir = "/var/lib/kubelet/pods"

// runtimePods follows the pods that have a [fleet.Attachment]. Only members is safe for concurrent use.
type runtimePods struct {
	m       *Machine
	pods    map[string]*runtimePod // by the directory of their certificate
	groups  map[string]*podGroup
	ports   map[string]*nodePort                 // by address
	members atomic.Pointer[map[string]*podGroup] // the group of each of pods
}

type runtimePod struct {
	credential *credential.Dir
	group      *podGroup
	inbound    *inbound // nil unless it is listening
	close      func()
	failure    string // the latest that was logged
}

// nodePort accepts mutual TLS at one of the node's ports. A pod can ask for any port, so workloads share it, and each
// gets the connections that name it. Otherwise one could take another's port.
type nodePort struct {
	close func()

	mu        sync.Mutex
	workloads []*inbound // in the order in which they asked for the port
}

// choose returns the recipient of a connection that requests a TLS server name, or nil if there is none. The first
// workload gets the connections that name no other, so that a later one cannot cut off its clients.
func (n *nodePort) choose(serverName string) *inbound {
	label, _, _ := strings.Cut(strings.ToLower(serverName), ".")
	_, service, _ := naming.CutTag(label)
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.workloads) == 0 {
		return nil
	}
	return n.workloads[max(n.indexLocked(service), 0)]
}

func (n *nodePort) indexLocked(workload string) int {
	return slices.IndexFunc(n.workloads, func(in *inbound) bool { return in.service == workload })
}

// podGroup is the pods of one revision, or a single pod that has no valid certificate.
type podGroup struct {
	fleet.Attachment
	peer       identity.Peer                  // anonymous without a certificate
	credential atomic.Pointer[credential.Dir] // that of a current pod, because only those are renewed
	seen       time.Time                      // when it last had a pod
}

// Current implements [credential.Source].
func (g *podGroup) Current() (*credential.Credential, error) { return g.credential.Load().Current() }

// refresh applies the table of pods.
func (r *runtimePods) refresh() {
	members := map[string]*podGroup{}
	for address, a := range r.m.cfg.Pods.table.Load().Attachments {
		if _, err := os.Stat(a.Identity); err != nil { // the pod has ended, and another may have its address
			continue
		}
		pod := r.pods[a.Identity]
		if pod == nil {
			pod = &runtimePod{group: &podGroup{Attachment: a.Attachment}, close: func() {}}
			pod.credential, _ = credential.Open(a.Identity) // it is read again at each use, and may not exist yet
			r.pods[a.Identity] = pod
		}
		if err := r.update(pod, address, a); err != nil && err.Error() != pod.failure {
			pod.failure = err.Error()
			r.m.p.cfg.Log.Warn("cannot serve a pod as its workload", "instance", a.Instance, "workload", a.Workload, "error", err)
		}
		members[a.Identity], pod.group.seen = pod.group, time.Now()
	}
	r.members.Store(&members)
	for dir, pod := range r.pods {
		if members[dir] == nil {
			pod.close()
			delete(r.pods, dir)
		} else if pod.inbound != nil {
			pod.inbound.enforcePolicy()
		}
	}
	for key, g := range r.groups {
		if time.Since(g.seen) > time.Second {
			delete(r.groups, key)
		}
	}
}

// pruneViews deletes the cached views that no pod uses and that are a week old, such as those of deleted workloads.
func (r *runtimePods) pruneViews() {
	entries, _ := os.ReadDir(r.m.cfg.ViewsDir) // it may not exist yet
	for _, e := range entries {
		used := slices.ContainsFunc(slices.Collect(maps.Values(r.pods)), func(p *runtimePod) bool { return p.group.Workload == e.Name() })
		if info, err := e.Info(); err == nil && !used && time.Since(info.ModTime()) > 7*24*time.Hour {
			_ = os.RemoveAll(filepath.Join(r.m.cfg.ViewsDir, e.Name())) // the next call tries again
		}
	}
}

// update makes a pod a member of its revision's group, and terminates mutual TLS for it if it has that.
func (r *runtimePods) update(pod *runtimePod, address netip.Addr, a podAttachment) error {
	m := r.m
	if pod.group.peer.Anonymous() {
		peer, err := verifyPod(a.Attachment, m.cfg.Credential)
		if err != nil {
			return err
		}
		key := strings.Join([]string{a.Workload, peer.UID, peer.Host, a.Revision}, "/")
		if pod.group = r.groups[key]; pod.group == nil {
			pod.group = &podGroup{Attachment: a.Attachment, peer: peer}
			pod.group.credential.Store(pod.credential)
			r.groups[key] = pod.group
			// It has called before, and its programs may still have addresses, whose ports only its views know.
			if cached, _ := filepath.Glob(filepath.Join(m.cfg.ViewsDir, a.Workload, "*.view")); len(cached) > 0 {
				m.caller(callerID{downstream.Identity{Caller: peer.Caller()}, pod.group}, netip.AddrPortFrom(address, 0), nil)
			}
		}
	}
	pod.group.credential.Store(pod.credential)
	if a.Listen == "" || pod.inbound != nil || m.listeners.accepting.Err() != nil {
		return nil
	}
	if ports := m.cfg.InboundPorts; a.InboundPort < ports[0] || a.InboundPort > ports[1] {
		return fmt.Errorf("port %d is not in --proxy-port-range, which must match the runtime's --port-range", a.InboundPort)
	}
	in := &inbound{
		p: m.p, service: a.Workload, backend: a.Backend, http1: a.HTTP1, isPod: true, credential: pod.credential, revoked: m.cfg.Revoked,
		open: inboundConns{},
	}
	in.dial = in.dialPod
	return r.listen(pod, a.Listen, in)
}

// listen gives in the connections for its workload at an address of the node, until the pod is closed.
func (r *runtimePods) listen(pod *runtimePod, address string, in *inbound) error {
	port := r.ports[address]
	if port == nil {
		l, err := ListenShared(address)
		if err != nil {
			return err
		}
		port = &nodePort{}
		front := &inbound{p: in.p, service: in.service, isPod: true, choose: port.choose}
		port.close, r.ports[address] = r.m.listeners.accept(l, front.serve), port
	}
	port.mu.Lock()
	defer port.mu.Unlock()
	if port.indexLocked(in.service) >= 0 {
		return fmt.Errorf("another of the workload's pods has the address %s", address)
	}
	port.workloads, pod.inbound = append(port.workloads, in), in
	pod.close = func() {
		port.mu.Lock()
		defer port.mu.Unlock()
		port.workloads = slices.DeleteFunc(port.workloads, func(other *inbound) bool { return other == in })
		if len(port.workloads) == 0 {
			port.close()
			delete(r.ports, address)
		}
	}
	return nil
}

// verifyPod returns the identity whose key a pod has, if that is the workload's which it claims to be. The
// certificate may have expired, because calls without mutual TLS outlast any outage.
func verifyPod(a fleet.Attachment, agent credential.Source) (identity.Peer, error) {
	files, err := credential.Load(a.Identity)
	own, ownErr := agent.Current()
	if err = cmp.Or(err, ownErr); err != nil {
		return identity.Peer{}, err
	}
	chain, _ := credential.ParseCerts(files.Cert) // Load has checked it
	if err := own.Verifier(time.Now()).VerifyChain(chain); err != nil {
		return identity.Peer{}, err
	}
	peer, err := identity.PeerOf(tls.ConnectionState{PeerCertificates: chain})
	if err != nil || peer.ID.Role != identity.Service || peer.ID.Name != a.Workload || peer.UID == "" {
		return identity.Peer{}, errors.Join(err, fmt.Errorf("its certificate, for %s, is not one that a runtime got for the workload", peer.ID))
	}
	return peer, nil
}

var errPodVolume = fmt.Errorf("%w, or its volume %s is not under %s", errUnknownPod, fleet.IdentityVolume, KubeletPodsDir)

// identify returns the caller that has an address.
func (r *runtimePods) identify(address netip.Addr) (id callerID, err error) {
	id.Identity = r.m.p.cfg.Self
	a, attached := r.m.cfg.Pods.table.Load().Attachments[address]
	if id.Workload, err = r.m.cfg.Pods.workload(address); err != nil || !attached {
		return id, err
	}
	if id.group = (*r.members.Load())[a.Identity]; id.group == nil {
		return id, errPodVolume
	}
	if !id.group.peer.Anonymous() {
		id.Caller = id.group.peer.Caller()
	}
	return id, nil
}

// configure adds what the group's Caller needs, which runs until ctx is done. The agent may not read the views of
// services that allow only other services, so the workload subscribes and reports with its own certificate.
func (g *podGroup) configure(ctx context.Context, m *Machine, cfg *CallerConfig) error {
	if cfg.Application, cfg.Aliases = g.Application, g.Aliases; g.peer.Anonymous() {
		return nil
	}
	own, err := m.cfg.OpenAgent(g.Workload, filepath.Join(m.cfg.ViewsDir, g.Workload), g)
	if err != nil {
		return err
	}
	hub, views, current := own.NewHub(), own.Views(), make(chan struct{})
	cfg.Revision, cfg.Report, cfg.Views = g.Revision, own.NewReporter(cfg.Identity.Caller), &Views{hub, cfg.Identity, views.ReportRefused, current}
	cfg.MTLS = identity.ServiceClient{Credential: g, Revoked: m.cfg.Revoked}
	cfg.Revoked = func() bool { return slices.ContainsFunc(g.peer.RevocableIDs(), m.cfg.Revoked.Contains) }
	stop := context.AfterFunc(m.listeners.accepting, views.StopPersisting)
	go func() {
		defer own.Close()
		defer stop()
		// The cache may be old, and other pods may have taken over its addresses.
		if len(views.Status().Views) > 0 {
			for deadline := time.Now().Add(time.Second); !views.Status().Connected && time.Now().Before(deadline); {
				time.Sleep(10 * time.Millisecond)
			}
			retry.Sleep(ctx, 200*time.Millisecond)
		}
		close(current)
		_ = hub.Run(ctx)
		time.Sleep(time.Second) // for the Caller's last report
	}()
	return nil
}

// view returns the latest view of a service that the agent or any workload has, or nil.
func (m *Machine) view(service string) *view.Service {
	m.mu.Lock()
	defer m.mu.Unlock()
	latest := m.p.cfg.Hub.View(m.p.cfg.Self, service)
	for id, c := range m.callers {
		if id.group == nil {
			continue
		}
		if v := c.views.get(service); v != nil && (latest == nil || v.Version.Compare(latest.Version) == view.Newer) {
			latest = v
		}
	}
	return latest
}
