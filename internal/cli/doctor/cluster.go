package doctor

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// API holds the clients that the checks use.
type API struct {
	Admin     fairleadv1connect.AdminAPIServiceClient
	Alerts    fairleadv1connect.AlertAPIServiceClient
	Backups   fairleadv1connect.BackupScheduleAPIServiceClient
	Resources fairleadv1connect.ResourceServiceClient
}

func call[Req, Resp any](ctx context.Context, rpc func(context.Context, *Req) (*Resp, error)) (*Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return rpc(ctx, new(Req))
}

// checkCluster checks the API, and what it reports about the rest of the cluster.
func checkCluster(ctx context.Context, r *report, dial func(context.Context) (API, error)) {
	api, info := checkAPI(ctx, r, dial)
	if info == nil {
		r.skip("cluster", "NoAPI", "The clock, leader, store, gateways and hosts were not checked.", "")
		return
	}
	// Only the leader answers this, so it also tests a standby's connection to the leader.
	gateways, err := call(ctx, api.Admin.ListGateways)
	if connect.CodeOf(err) == connect.CodePermissionDenied { // then info omits the cluster's alerts
		r.unanswered("cluster", "the leader, store, gateways and hosts", err)
		return
	}
	checkStore(r, info)
	checkLeader(r, info, err)
	if err != nil {
		r.unanswered("cluster", "gateways, hosts and their certificates", err)
		return
	}
	checkGateways(r, gateways.GetGateways())
	if hosts, err := call(ctx, api.Admin.ListHosts); err != nil {
		r.unanswered("hosts", "hosts", err)
	} else {
		checkHosts(r, hosts.GetHosts(), hosts.GetNotes())
	}
	if alerts, err := call(ctx, api.Alerts.ListAlerts); err != nil {
		r.unanswered("certificates", "the cluster's certificates", err)
	} else {
		checkProberAlerts(r, alerts.GetAlerts())
		checkCertificateAlerts(r, alerts.GetAlerts())
		checkBackups(ctx, r, api, alerts.GetAlerts())
		checkAlerts(r, alerts.GetAlerts())
		checkReceivers(ctx, r, api)
	}
}

// checkProberAlerts reports the leader's first alert about probers.
func checkProberAlerts(r *report, alerts []*pb.Alert) {
	if i := slices.IndexFunc(alerts, func(a *pb.Alert) bool { return strings.Contains(a.GetReason(), "Prober") }); i >= 0 {
		r.warn("probers", alerts[i].GetReason(), alerts[i].GetMessage(), "Run `fairlead alerts` for all affected probers.")
	}
}

// checkAPI returns a nil response if the API cannot be used.
func checkAPI(ctx context.Context, r *report, dial func(context.Context) (API, error)) (API, *pb.GetInfoResponse) {
	dialCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	api, err := dial(dialCtx)
	if err != nil {
		r.connectionFailed("api", err)
		return api, nil
	}
	var handshake atomic.Pointer[tls.ConnectionState]
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		TLSHandshakeDone: func(s tls.ConnectionState, _ error) { handshake.Store(&s) },
	})
	sent := time.Now()
	ctx, info := connect.NewClientContext(ctx)
	resp, err := call(ctx, api.Admin.GetInfo)
	if err != nil {
		r.connectionFailed("api", err)
		return api, nil
	}
	r.ok("api", "Connected", "The API is reachable. It runs version "+resp.GetVersion()+".")
	checkClock(r, "the control plane", info.ResponseHeader().Get("Date"), sent, time.Now())
	if s := handshake.Load(); s != nil && len(s.PeerCertificates) > 0 {
		checkLifetime(r, "the API", s.PeerCertificates[0], time.Now(),
			"If a proxy is in front of the API, renew its certificate. Otherwise read the control plane's log.")
	}
	return api, resp
}

// unanswered reports a request that failed although the API is reachable.
func (r *report) unanswered(check, subject string, err error) {
	message := fmt.Sprintf("Cannot check %s: %v.", subject, errcode.FromConnect(err))
	explained := slices.ContainsFunc(*r, func(f Finding) bool { return (f.Check == "store" || f.Check == "leader") && f.Status != OK })
	switch {
	case connect.CodeOf(err) == connect.CodePermissionDenied:
		r.skip(check, "PermissionDenied", message, "Ask for the viewer role on the whole cluster.")
	case explained:
		r.skip(check, "NoAnswer", "Cannot check "+subject+" without the leader and the store.", "")
	default:
		r.fail(check, "RequestFailed", message, "Try again, and then read the control plane's log.")
	}
}

func findCondition(all []*pb.Condition, reason string) *pb.Condition {
	if i := slices.IndexFunc(all, func(c *pb.Condition) bool { return c.GetReason() == reason }); i >= 0 {
		return all[i]
	}
	return nil
}

var storeHints = map[string]string{
	"StoreUnreachable": "Check the database and the network between it and the control plane. Gateways and clients keep routing.",
	"StoreFull":        "Free disk space for the store.",
	"StoreUnhealthy":   "Read the control plane's log. If the store is damaged, restore a backup with `fairlead cluster restore`.",
}

func checkStore(r *report, info *pb.GetInfoResponse) {
	before := len(*r)
	for _, c := range info.GetAlerts() {
		if hint, ok := storeHints[c.GetReason()]; ok {
			r.fail("store", c.GetReason(), c.GetMessage(), hint)
		}
	}
	if len(*r) == before {
		r.ok("store", "Connected", "The store ("+info.GetStore()+") is reachable.")
	}
}

// checkLeader takes the result of a request that only the leader can answer.
func checkLeader(r *report, info *pb.GetInfoResponse, err error) {
	standby := findCondition(info.GetAlerts(), "NotLeader").GetMessage()
	switch {
	case findCondition(info.GetAlerts(), "DrillRunning") != nil:
		r.warn("leader", "DrillRunning", "A drill has suspended the leader.", "Wait, or run `fairlead cluster drill end`.")
	case info.GetLeading():
		r.ok("leader", "Connected", "This replica is the leader.")
	case err == nil:
		r.ok("leader", "Connected", standby)
	default:
		r.fail("leader", "NoLeader", "No leader answers: "+standby+".",
			"Check the store, and that replicas can reach each other's --advertise addresses. An election takes a few seconds.")
	}
}

func checkGateways(r *report, gateways []*pb.GatewayStatus) {
	var unreachable, unsaved []string
	for _, g := range gateways {
		if !g.GetConnected() {
			unreachable = append(unreachable, g.GetName())
		} else if g.GetPersistError() != "" {
			unsaved = append(unsaved, g.GetName())
		}
	}
	if len(unsaved) > 0 {
		r.fail("gateways", "GatewayPersistFailed", "These gateways cannot save their routes: "+listSome(unsaved)+".",
			"Run `fairlead get gateways` for the errors, and `fairlead cluster doctor` on their machines.")
	}
	checkConnected(r, "gateways", "GatewayUnreachable", len(gateways), unreachable)
}

func checkHosts(r *report, hosts []*pb.HostStatus, notes []*pb.Condition) {
	const denied = "NamespaceDenied"
	if i := slices.IndexFunc(notes, func(n *pb.Condition) bool { return n.GetReason() == denied }); i >= 0 {
		r.warn("hosts", denied, notes[i].GetMessage(), "Run `fairlead get hosts` for all affected hosts.")
	}
	hosts = slices.DeleteFunc(hosts, func(h *pb.HostStatus) bool { return h.GetState() == "left" || h.GetState() == "revoked" })
	var unreachable, unschedulable []string
	for _, h := range hosts {
		if !h.GetConnected() {
			unreachable = append(unreachable, h.GetName())
		} else if h.GetPausedReason() != "" {
			r.warn("hosts", "RuntimePaused", "The runtime "+h.GetName()+" cannot start or stop pods: "+h.GetPausedReason(),
				"Check its Kubernetes API server, and its Role there.")
		} else if h.GetUnschedulableReason() != "" {
			unschedulable = append(unschedulable, h.GetName())
		}
	}
	if len(unschedulable) > 0 {
		r.warn("hosts", "HostUnschedulable", "These hosts accept no new instances: "+listSome(unschedulable)+".",
			"Run `fairlead get hosts` for the reasons.")
	}
	checkConnected(r, "hosts", "HostUnreachable", len(hosts), unreachable)
}

// checkConnected reports on the gateways or the hosts. A cluster that only discovers services needs neither.
func checkConnected(r *report, kind, reason string, total int, unreachable []string) {
	switch {
	case total == 0:
		r.skip(kind, "NoneJoined", "The cluster has no "+kind+".", "")
	case len(unreachable) == 0:
		r.ok(kind, "Connected", fmt.Sprintf("All %s are connected to the leader (%d).", kind, total))
	default:
		r.fail(kind, reason, fmt.Sprintf("%d of %d %s are not connected to the leader: %s.", len(unreachable), total, kind, listSome(unreachable)),
			"Run `fairlead cluster doctor --control ADDR` on their machines. If one is gone, run `fairlead cluster "+kind+" retire NAME`.")
	}
}

// checkCertificateAlerts reports the leader's alerts about the CA and HTTPS certificates.
func checkCertificateAlerts(r *report, alerts []*pb.Alert) {
	seen := map[string]bool{}
	for _, a := range alerts {
		reason := a.GetReason()
		if seen[reason] || !strings.HasPrefix(reason, "Certificate") && !strings.HasPrefix(reason, "CA") {
			continue
		}
		seen[reason] = true
		status := Warning
		if a.GetSeverity() == "critical" {
			status = Failed
		}
		r.add(status, "certificates", reason, a.GetMessage(), "Run `fairlead alerts` for all affected certificates.")
	}
	if len(seen) == 0 {
		r.ok("certificates", "Valid", "The leader has no alerts about the CA or HTTPS certificates.")
	}
}
