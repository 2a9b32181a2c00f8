package controller

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// updateRevokedLocked recomputes the revoked slots of the given services and reports whether the
// route table changes as a result.
func (m *mirror) updateRevokedLocked(services map[string]*service.Snapshot) (changed bool) {
	for name, s := range services {
		route, _ := publishedRoute(s)
		revoked, evicted := s.RevokedSlots(route, m.excludedLocked)
		changed = changed || !slices.Equal(revoked, m.revoked[name]) || evicted != m.evicted[name]
		if m.evicted[name] = evicted; !evicted {
			delete(m.evicted, name)
		}
		if m.revoked[name] = revoked; revoked == nil {
			delete(m.revoked, name)
		}
	}
	return changed
}

func (m *mirror) excluded(host string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.excludedLocked(host)
}

func (m *mirror) excludedLocked(host string) bool {
	return m.hosts[host].Value.Retired || m.revokedHosts[host]
}

func (m *mirror) isEvicted(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.evicted[name]
}

func (m *mirror) copyRevokedHosts() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.revokedHosts)
}

// revokedHostPrefix starts the name of a host's revocation record.
const revokedHostPrefix = "host."

// revokedHost returns the host's name if k is the key of a host's revocation record.
func revokedHost(k store.Key) (string, bool) {
	name, ok := strings.CutPrefix(k.Name, revokedHostPrefix)
	return name, ok && k.Kind == service.KindRevoked
}

// checkAddress prevents a host from redirecting its slots' traffic to another machine.
func (t *term) checkAddress(recorded, h workload.Host) error {
	if recorded.Name == "" || recorded.IP == h.IP || h.IPConfirmed || t.mirror.slotsOn(h.Name) == 0 {
		return nil
	}
	return errcode.New(errcode.Forbidden, "",
		"host %s has slots at %s and does not connect from %s; start it with --advertise %[2]s and run "+
			"`fairlead hosts drain %[1]s` before changing its address", h.Name, recorded.IP, h.IP)
}

// watchRejected raises an alert for instances without a valid assignment token, and stops them by
// the rules for strays. Honest hosts have such instances after the authority was replaced. This
// runs outside the workers, so that forged reports cannot delay a service's operations.
func (t *term) watchRejected(ctx context.Context) {
	for pause(ctx, reportWait); ctx.Err() == nil; pause(ctx, reportWait) {
		var hosts []string
		rejected := map[string][]workload.Instance{}
		for _, h := range t.c.cfg.Hosts.States() {
			if !h.Connected || len(h.Rejected) == 0 {
				continue
			}
			hosts = append(hosts, h.Name)
			for _, i := range h.Rejected {
				rejected[i.Service] = append(rejected[i.Service], i)
			}
		}
		alert := ""
		if len(hosts) > 0 {
			alert = fmt.Sprintf("Ignoring instances without a valid assignment on host %s. "+
				"The control log has the reason.", strings.Join(hosts, ", "))
			t.stopRejected(ctx, rejected)
		}
		t.alarm("rejected", alert)
	}
}

func (t *term) stopRejected(ctx context.Context, byService map[string][]workload.Instance) {
	ctx, cancel := context.WithTimeout(ctx, reportWait)
	defer cancel()
	w := t.world()
	w.Of = byService
	var strays []workload.Instance
	for name := range byService {
		strays = append(strays, t.mirror.snapshot(name).Strays(w)...)
	}
	err := each(strays, func(i workload.Instance) error {
		stop := service.Stop{Slot: i.Slot, Minted: i.Minted, Reason: "no valid assignment"}
		return t.c.cfg.Hosts.Stop(ctx, t.led.Epoch(), i.Host, stop)
	})
	if err != nil {
		t.c.log.Warn("cannot stop unassigned instances", "error", err)
	}
}
