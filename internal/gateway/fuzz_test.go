package gateway

import (
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func FuzzCleanHost(f *testing.F) {
	for _, s := range []string{"", "a", "A.b:80", "a.localhost.", "[::1]:80", "[", ":", "...", "a:b:c", "T---A.B.:1"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		h := normalizeHostname(s)
		if len(h) > len(s)*3 {
			t.Errorf("%q became %q", s, h)
		}
		if (routing.Route{Service: "a", Hosts: []string{h}}).Validate() == nil {
			if normalizeHostname(h) != h || normalizeHostname(strings.ToUpper(h)+".:8080") != h {
				t.Errorf("normalizeHostname(%q) = %q is not stable", s, h)
			}
		}
	})
}

// No sequence of host messages may corrupt the credit accounting.
func FuzzCreditMessages(f *testing.F) {
	add := func(ms ...*pb.ExchangeRequest) {
		var b []byte
		for _, m := range ms {
			p, err := proto.Marshal(m)
			if err != nil {
				f.Fatal(err)
			}
			b = append(append(b, byte(len(p))), p...)
		}
		f.Add(b)
	}
	offer := &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{
		Instance: "a", Service: "s", Revision: "r", Group: "g", Address: "127.0.0.1:1", Grant: 3,
	}}}
	add(offer, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Recall{Recall: &pb.CreditRecall{Instance: "a", Credits: 2}}})
	add(offer, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Terminating{Terminating: &pb.InstanceTerminating{Instance: "a"}}}, offer)
	add(offer, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Exited{Exited: &pb.InstanceExited{Instance: "a"}}}, offer)
	add(&pb.ExchangeRequest{Message: &pb.ExchangeRequest_Offer{Offer: &pb.InstanceOffer{}}})
	add(offer, &pb.ExchangeRequest{Message: &pb.ExchangeRequest_Synced{Synced: &pb.Synced{}}})
	f.Fuzz(func(t *testing.T, b []byte) {
		g := &Gateway{log: slog.New(slog.DiscardHandler), metrics: newMetrics(nil), router: newRequestRouter(noViews{}, "")}
		g.router.applyTable(routing.NewTable(view.Version{Incarnation: "7f"}, view.Epoch{}, []routing.Route{
			{Service: "s", Splits: []routing.Split{{Revision: "r", Percent: 100, Group: "g", Allowed: []string{"r"}}}},
		}))
		p := &creditServer{g: g}
		h, box := g.router.attachHost("h", "1", &pb.CreditWelcome{})
		for len(b) > 0 {
			n := min(int(b[0]), len(b)-1)
			m := &pb.ExchangeRequest{}
			if proto.Unmarshal(b[1:1+n], m) == nil && !p.handleMessage(h, box, m) {
				t.Fatal("the stream was treated as superseded")
			}
			b = b[1+n:]
			for id, b := range g.router.backends {
				if b.inst.Credits() < 0 || b.inst.InFlight() != 0 {
					t.Fatalf("instance %q has %d credits and %d requests", id, b.inst.Credits(), b.inst.InFlight())
				}
			}
		}
		g.router.closeUpstreamConns()
		g.closing.Wait()
		box.flush()
	})
}
