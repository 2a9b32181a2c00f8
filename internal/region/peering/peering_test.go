package peering

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

func TestReplication_CarriesChangesAndNothingElse(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		eu.wantState("after peering", Connected)
		eu.publish("private", 1)
		eu.publish("pay", 500)
		received := &us.currentPeers()[0].receivedBytes
		before := received.Load()
		eu.publish("pay", 499)
		us.wantEndpoints("without any delay", "eu", "pay", 499)
		us.wantEndpoints("without an export", "eu", "private", -1)
		if size := received.Load() - before; size > 100 {
			t.Errorf("one withdrawal took %d bytes", size)
		}

		eu.health.Store(40)
		eu.declarations.Store(map[string]string{"policy/pay": "x"})
		check(t, eu.revoked.Add([]string{"gateway/old", "caller/batch"}))
		eu.state.Update(func(s *federation.State) {
			s.Evacuations, s.SignalSequence = []federation.Evacuation{{Region: "eu", AdmitPercent: 25}}, 7
		})
		advance(3 * time.Second)
		p := us.peer("eu")
		got := fmt.Sprint(p.TrustDomain, p.Gateways, p.Revoked, p.AdmitPercent, p.SignalSequence, p.Declarations, p.Services["pay"].HealthyPercent, p.Services["pay"].View.Gateways)
		if want := "eu.fairlead[gateway.eu:7443] [gateway/old] 25 7 map[policy/pay:x] 40 []"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}

		state, _ := us.state.Get()
		advance(saveInterval)
		_, sequence, _ := us.store.List(t.Context(), store.Query{})
		advance(time.Minute)
		if now, _ := us.state.Get(); now != state {
			t.Error("heartbeats changed the State")
		}
		if _, now, _ := us.store.List(t.Context(), store.Query{}); now-sequence > 3 {
			t.Errorf("a minute of heartbeats caused %d commits", now-sequence)
		}
		must(eu.exports().Delete(t.Context(), "pay", resource.Options{}))
		advance(0)
		us.wantEndpoints("after unexport", "eu", "pay", -1)
	})
}

func TestReplication_DoesNotExportPeerViewsAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		ap := n.region("ap")
		check(t, ap.add("us", us.token("ap")))
		check(t, ap.add("eu", eu.token("ap")))
		wantCode(t, "exporting a peer's service", us.export("pay", "ap"), errcode.NotFound)
		ap.wantEndpoints("through us", "us", "pay", -1)
		ap.wantEndpoints("exported only to us", "eu", "pay", -1)
	})
}

func TestPartition_KeepsStateAcrossRestarts(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		n.cut.Store(true)
		cutAt := time.Now()
		advance(silenceTimeout + time.Millisecond)
		us.wantState("after the timeout", Disconnected)
		advance(time.Hour)
		if alerts := us.Alerts(); len(alerts) != 1 || alerts[0].Reason != "PeerDisconnected" {
			t.Errorf("alerts: %v", alerts)
		}
		us.restart()
		eu.restart()
		us.wantEndpoints("after a restart", "eu", "pay", 3)
		p := us.peer("eu")
		if excess := p.Age(time.Now()) - time.Since(cutAt); excess < 0 || excess > heartbeatInterval || len(p.Gateways) != 1 || p.Services["pay"].HealthyPercent != 100 {
			t.Errorf("after a restart: %+v", p)
		}
		n.cut.Store(false)
		advance(dialTimeout + maxBackoff)
		us.wantState("after the partition", Connected)
		us.wantEndpoints("before the new leader has published", "eu", "pay", 3)
		eu.publish("pay", 2)
		us.wantEndpoints("after it has", "eu", "pay", 2)
		eu.restart()
		advance(firstViewTimeout)
		us.wantEndpoints("if the new leader has no view", "eu", "pay", -1)
	})
}

func TestReplication_FollowsChangeOfLeader(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		standby := &node{network: n, region: "eu", address: "eu-2:7700", store: eu.store, ca: eu.ca}
		standby.reissue(identity.Control)
		standby.start(false)
		defer func() { standby.stop() }()
		eu.stop()
		n.listeners.Delete(eu.address) // it no longer responds at all
		standby.restart()
		standby.publish("pay", 5)
		advance(dialTimeout + maxBackoff)
		us.wantEndpoints("from the new leader", "eu", "pay", 5)
		standby.wantState("on the new leader", Connected)
	})
}

func TestReplication_FencesOlderLeaderUnlessRestored(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		old := eu.epoch
		eu.restart()
		eu.publish("pay", 2)
		advance(maxBackoff)
		eu.epoch = old
		eu.views.EndTerm()
		eu.views.BeginTerm(old)
		eu.publish("pay", 9)
		advance(restoredAfter - time.Second)
		us.wantEndpoints("from an older leader", "eu", "pay", 2)
		advance(3 * maxBackoff)
		us.wantEndpoints("from a restored store", "eu", "pay", 9)
	})
}

func TestRotation_PeeringSurvives(t *testing.T) {
	for connectedPhases := range 4 {
		inBubble(t, func(t *testing.T, n *network) {
			eu, us := n.peered()
			first := eu.own.Load()
			for phase := range 6 { // two rotations
				n.cut.Store(phase >= connectedPhases)
				eu.rotate()
				us.rotate()
				advance(3 * time.Second)
			}
			eu.restart()
			us.restart()
			n.cut.Store(false)
			advance(dialTimeout + maxBackoff)
			eu.wantState("after the rotation", Connected)
			us.wantState("after the rotation", Connected)
			if !bytes.Equal(us.peer("eu").Bundle, eu.ca.Bundle()) {
				t.Error("the bundle is out of date")
			}
			eu.own.Store(first)
			us.restart()
			advance(maxBackoff)
			us.wantState("with a retired root", Disconnected)
			eu.wantState("with a retired root", Disconnected)
		})
	}
}

func TestRemove_RevokesAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		us.publish("shop", 1)
		check(t, us.export("shop", "eu"))
		advance(saveInterval)
		if got := must(eu.RemovePeer(t.Context(), &pb.RemovePeerRequest{Name: "us"})).GetUnexportedServices(); !slices.Equal(got, []string{"pay"}) {
			t.Errorf("unexported %v", got)
		}
		if s, _ := eu.state.Get(); len(s.Peers)+len(s.Exports) > 0 {
			t.Errorf("the State still has %+v", s)
		}
		advance(0)
		us.wantState("after the removal", Rejected)
		us.wantEndpoints("after the removal", "eu", "pay", -1)
		advance(time.Minute)
		docs, _, _ := eu.store.List(t.Context(), store.Query{})
		for _, d := range docs {
			if strings.HasPrefix(d.Kind, KindPeer.Name) || d.Kind == KindExport.Name {
				t.Errorf("%s is still stored", d.Key)
			}
		}
		if got := must(records.List(t.Context(), eu.store, KindRemoval, "")); !slices.Equal(got, []string{"us"}) {
			t.Errorf("recorded removals: %v", got)
		}
		must(us.RemovePeer(t.Context(), &pb.RemovePeerRequest{Name: "eu"}))
		check(t, us.add("eu", eu.token("us")))
		us.wantEndpoints("after peering again", "eu", "pay", -1)
	})
}

func TestAdd_RefusesBadInput(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us, ap := n.region("eu"), n.region("us"), n.region("ap")
		edited := func(text string, edit func(*token)) string {
			tok := must(parseToken(text))
			edit(&tok)
			return tok.encode()
		}
		expired := eu.token("us")
		advance(defaultTokenTTL + time.Second)
		wantCode(t, "expired", us.add("eu", expired), errcode.Forbidden)
		valid := eu.token("us")
		for name, c := range map[string]struct {
			err  error
			want errcode.Code
		}{
			"truncated":      {us.add("eu", valid[:40]), errcode.Invalid},
			"wrong secret":   {us.add("eu", edited(valid, func(t *token) { t.Secret = "guess" })), errcode.Forbidden},
			"other CA":       {us.add("eu", edited(valid, func(t *token) { t.Addresses = []string{ap.address} })), errcode.Invalid},
			"other issuer":   {us.add("ap", valid), errcode.Invalid},
			"other user":     {ap.add("eu", valid), errcode.Invalid},
			"edited user":    {ap.add("eu", edited(valid, func(t *token) { t.To = "ap" })), errcode.Forbidden},
			"own name":       {eu.add("eu", valid), errcode.Invalid},
			"own domain":     {n.regionAt("us", "clone:1", "eu.fairlead").add("eu", valid), errcode.Invalid},
			"without region": {n.regionAt("", "none:1", "").add("eu", valid), errcode.Invalid},
		} {
			wantCode(t, name, c.err, c.want)
		}
		peers := func(r *node) int { return len(must(r.ListPeers(t.Context(), nil)).GetPeers()) }
		if peers(eu)+peers(us)+peers(ap) > 0 {
			t.Fatal("a refused request added a peer")
		}

		// The response is lost: eu has stored the peering, and us has not.
		check(t, us.add("eu", valid))
		must(us.RemovePeer(t.Context(), &pb.RemovePeerRequest{Name: "eu"}))
		wantCode(t, "second use", n.regionAt("us", "thief:1", "us.fairlead").add("eu", valid), errcode.Forbidden)
		check(t, us.add("eu", valid))
		check(t, us.add("eu", valid))
		us.wantState("after repeating", Connected)

		wantCode(t, "duplicate name", us.add("eu", n.regionAt("eu", "eu-b:1", "other").token("us")), errcode.Exists)
		wantCode(t, "a peer's domain", n.regionAt("sa", "sa:1", "us.fairlead").add("eu", eu.token("sa")), errcode.Invalid)
		_, err := eu.CreatePeerToken(t.Context(), &pb.CreatePeerTokenRequest{Name: "us"})
		wantCode(t, "token for a peer", err, errcode.Exists)
		unused := eu.token("ap")
		for _, r := range []*node{eu, us} {
			docs, _, _ := r.store.List(t.Context(), store.Query{})
			for _, d := range docs {
				if body := string(d.Body); strings.Contains(body, must(parseToken(valid)).Secret) || strings.Contains(body, must(parseToken(unused)).Secret) {
					t.Errorf("%s contains a secret", d.Key)
				}
			}
		}
	})
}

func TestAdd_AddressOverrides(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.region("eu"), n.region("us")
		for _, r := range []*node{eu, us} {
			ln, _ := n.listeners.LoadAndDelete(r.address)
			n.listeners.Store("nat-"+r.address, ln)
		}
		req := &pb.AddPeerRequest{Name: "eu", Token: eu.token("us")}
		_, err := us.storePeer(t.Context(), req)
		wantCode(t, "unreachable", err, errcode.Unavailable)
		req.Addresses, req.Advertise = []string{"nat-eu:7700"}, []string{"nat-us:7700"}
		must(us.storePeer(t.Context(), req))
		advance(time.Second)
		us.restart()
		advance(maxBackoff)
		us.wantState("after a restart", Connected)
		eu.wantState("through the override", Disconnected) // the restart replaced the listener
		must(eu.storePeer(t.Context(), &pb.AddPeerRequest{Name: "us", Addresses: []string{us.address}}))
		advance(dialTimeout + maxBackoff)
		eu.wantState("with a new override", Connected)
	})
}

func TestPeer_OnlyControlRoleIsAccepted(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		ap, forAP := n.region("ap"), eu.token("ap")
		us.stop()
		watch := func(from *node) error {
			return dialEach(t.Context(), &from.cfg, []string{eu.address}, must(parseToken(forAP)).verify, func(c connection) (bool, error) {
				_, err := must(pb.NewPeerReplicationServiceClient(c).WatchPeer(t.Context(), &pb.WatchPeerRequest{})).Recv()
				return true, err
			})
		}
		check(t, watch(us))
		wantCode(t, "a stranger", watch(ap), errcode.Forbidden)
		wantCode(t, "another CA for the peer's domain", watch(n.regionAt("us", "fake:1", "us.fairlead")), errcode.Forbidden)
		for _, role := range slices.DeleteFunc(identity.Roles(), func(r identity.Role) bool { return r == identity.Control }) {
			us.reissue(role)
			wantCode(t, string(role)+" watching", watch(us), errcode.Forbidden)
			ap.reissue(role)
			wantCode(t, string(role)+" redeeming", ap.add("eu", forAP), errcode.Forbidden)
		}
	})
}

func TestExport_DoesNotPassToAnotherService(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		wantCode(t, "unknown region", eu.export("pay", "ap"), errcode.NotFound)
		wantCode(t, "no region", eu.export("pay"), errcode.Invalid)

		commit := func(w store.Write) {
			var tx records.Tx
			tx.Add(w)
			check(t, tx.Commit(t.Context(), eu.store))
			advance(0)
		}
		commit(ownership.Release("pay")) // as when the last registered instance leaves
		if err := ownership.Claim(t.Context(), eu.store, &records.Tx{}, "pay", ownership.Host); !errors.Is(err, ownership.ErrTaken) {
			t.Errorf("claiming the name of an exported service: %v", err)
		}
		commit(ownership.DeleteExport("pay"))
		eu.publish("pay", 1)
		us.wantEndpoints("after the deletion", "eu", "pay", -1)
	})
}

func TestReplica_RejectsInvalidUpdates(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu, us := n.peered()
		eu.publish("pay", 2)
		r := us.currentPeers()[0].snapshot()
		summary := func(edit func(*pb.PeerSummary)) *pb.WatchPeerResponse {
			s := &pb.PeerSummary{Identity: eu.term.Load().ownIdentity(eu.own.Load())}
			edit(s)
			return &pb.WatchPeerResponse{Summary: s}
		}
		update := func(edit func(*view.Service)) *pb.WatchPeerResponse {
			v := *r.Services["pay"].View
			v.Sum = [2]uint64{}
			edit(&v)
			change := wire.ChangeProto(viewdiff.NewChange(nil, &v), eu.epoch)
			return &pb.WatchPeerResponse{Services: []*pb.PeerServiceUpdate{{Service: "pay", Change: change}}}
		}
		must(r.apply("eu", summary(func(*pb.PeerSummary) {})))
		must(r.apply("eu", update(func(*view.Service) {})))
		if _, err := r.apply("eu", update(func(v *view.Service) { v.Version.Counter-- })); !errors.Is(err, viewdiff.ErrOlderVersion) {
			t.Errorf("older version: %v", err)
		}
		for name, m := range map[string]*pb.WatchPeerResponse{
			"other region":     summary(func(s *pb.PeerSummary) { s.Identity.Region = "ap" }),
			"other domain":     summary(func(s *pb.PeerSummary) { s.Identity.TrustDomain = "us.fairlead" }),
			"no bundle":        summary(func(s *pb.PeerSummary) { s.Identity.Bundle = nil }),
			"bad gateway":      summary(func(s *pb.PeerSummary) { s.Gateways = []string{"http://x/"} }),
			"admit":            summary(func(s *pb.PeerSummary) { s.AdmitPercent = 101 }),
			"revoked operator": summary(func(s *pb.PeerSummary) { s.Revoked = []string{"operator/root"} }),
			"other service":    update(func(v *view.Service) { v.Name = "shop" }),
			"future epoch":     update(func(v *view.Service) { v.Epoch.Number++ }),
			"local attributes": update(func(v *view.Service) { v.Gateways = []string{"10.0.0.1:80"} }),
			"health only":      {Services: []*pb.PeerServiceUpdate{{Service: "shop"}}},
			"declarations":     {Declarations: &pb.PeerDeclarationSet{Values: map[string]string{"k": strings.Repeat("v", maxDeclarationBytes)}}},
		} {
			if _, err := r.apply("eu", m); err == nil {
				t.Errorf("%s: accepted", name)
			}
		}
		r.viewBytes = maxViewBytes
		if _, err := r.apply("eu", update(func(v *view.Service) { v.Owner = "larger" })); err == nil {
			t.Error("accepted views above the size limit")
		}
		us.wantEndpoints("after the rejected updates", "eu", "pay", 2)
	})
}

func TestIsReplicaHost_KnowsEveryReplicasNames(t *testing.T) {
	inBubble(t, func(t *testing.T, n *network) {
		eu := n.region("eu")
		leaf := &x509.Certificate{DNSNames: []string{"cp2.example"}, IPAddresses: []net.IP{net.ParseIP("2001:db8::2")}}
		standby := &node{}
		standby.own.Store(&credential.Credential{Leaf: leaf})
		check(t, announce(t.Context(), &Config{Store: eu.store, Address: "other.example:7700", Credential: standby}))
		for host, want := range map[string]bool{"CP2.example": true, "2001:db8:0::2": true, "other.example": false} {
			if got := must(IsReplicaHost(t.Context(), eu.store, host)); got != want {
				t.Errorf("IsReplicaHost(%s) = %t", host, got)
			}
		}
	})
}
