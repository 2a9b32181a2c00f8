package viewstream_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
)

func TestDefaultDeny_StreamConcealsServices(t *testing.T) {
	denyAll := authz.Deny.Publish(nil)
	for server, cfg := range map[string]viewstream.Config{
		"leader": {AllowedCallers: func(string) ([]string, bool) { return denyAll, true }},
		"relay":  {Relay: true},
	} {
		s, dial := serve(t, cfg)
		s.Views.BeginTerm(first)
		secret := restrictedView("secret", 1, denyAll...)
		s.Views.Publish(secret, viewdiff.Adds)
		s.Views.Publish(restrictedView("allowed", 2, authz.Deny.Publish([]string{"caller/*"})...), viewdiff.Adds)

		// responses returns what precedes the view of an allowed name that is requested afterwards.
		clients := 0
		responses := func(name string, request func(*rawStream)) (text string) {
			clients++
			r := subscribe(t, dial(), "caller/x", &pb.SubscribeHello{Name: "x", Session: fmt.Sprint(clients)}).welcome()
			request(r)
			for m := r.add("allowed").next(); m.GetChange().GetService() != "allowed"; m = r.next() {
				text += strings.ReplaceAll(m.String(), name, "NAME")
			}
			return text
		}
		for claim, request := range map[string]func(*rawStream, string){
			"no view":       func(r *rawStream, name string) { r.add(name) },
			"a forged view": func(r *rawStream, name string) { r.addCached(restrictedView(name, 1)) },
		} {
			forbidden := responses("secret", func(r *rawStream) { request(r, "secret") })
			if unknown := responses("absent", func(r *rawStream) { request(r, "absent") }); forbidden != unknown {
				t.Errorf("%s, claiming %s: got %q for a forbidden name and %q for an unknown one", server, claim, forbidden, unknown)
			}
		}
		if got := responses("secret", func(r *rawStream) { r.addCached(secret) }); !strings.Contains(got, "concealed") {
			t.Errorf("%s: a subscriber that has the view got %q, want a rejection", server, got)
		}
	}
}

func TestDefaultDeny_AgentReportsOnlyItsOwnWorkloads(t *testing.T) {
	var uses authz.UseSet
	s, dial := serve(t, viewstream.Config{OnUnlisted: func(u authz.Use) { uses.Add(u) }})
	s.Views.BeginTerm(first)
	s.Views.Publish(restrictedView("pay", 1, authz.Report.Publish(nil)...), viewdiff.Adds)
	r := subscribe(t, dial(), "agent/m1", nil).welcome()
	r.send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: &pb.ViewsApplied{Unlisted: []*pb.ServiceUse{
		{Service: "pay", Caller: "agent/m1/job"}, {Service: "pay", Caller: "agent/m2/job"}, {Service: "absent", Caller: "agent/m1/job"},
	}}}})
	r.add("pay").change()
	if got, want := uses.TakeUnsent(true), []authz.Use{{Service: "pay", Caller: "agent/m1/job"}}; !slices.Equal(got, want) {
		t.Errorf("recorded %v, want %v", got, want)
	}
}
