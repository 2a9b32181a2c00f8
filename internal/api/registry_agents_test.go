package api

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestRegister_AgentRules(t *testing.T) {
	t.Parallel()
	w, leases := newFixture(t, memory.Open(memory.Options{})), &fakeRegistry{}
	w.configure(func(c *Config) { c.Registry = leases })
	registered := func(revision string, agents ...string) policy.Sources {
		return policy.Sources{List: []policy.Source{{Name: "vms", Type: policy.RegisteredSource, Revision: revision, Agents: agents}}}
	}
	restricted, failover := policy.DefaultPolicy(), policy.DefaultPolicy()
	restricted.AllowedCallers, failover.Failover = []string{"service/web"}, &policy.Failover{Regions: []string{"west"}}
	w.mustDeploy(&pb.DeployRequest{Service: "deployed"})
	w.setSource("discovered", ownership.Orchestrator)
	w.setSource("by-agents", ownership.Lease)
	w.setSource("by-others", ownership.Lease)
	for _, name := range []string{"by-others", "restarting", "abandoned"} {
		w.put(kindSelfRegistered.Name, name, struct{}{})
	}
	w.put(ownership.RegisteredSettingsKey("restarting").Kind, "restarting", struct{}{})
	w.put(policy.Kind.Name, "restarting", policy.DefaultPolicy())
	w.put(policy.Kind.Name, "elsewhere", failover)
	w.put(policy.Kind.Name, "private", restricted)
	w.put(policy.Kind.Name, "mine", restricted)
	w.put(policy.KindSources.Name, "mine", registered("", "vm-*"))
	w.put(policy.KindSources.Name, "theirs", registered("", "db-*"))
	w.put(policy.KindSources.Name, "versioned", registered("v2"))
	w.put(policy.KindSources.Name, "static", staticSources("a.example:443"))
	w.hosts = []fleet.HostState{{Host: fleet.Host{Name: "h1", IP: "10.1.0.9"}}}
	if err := w.set("pods", &pb.BindingSpec{
		Account: &pb.BindingSpec_AwsRole{AwsRole: "arn:aws:iam::123456789012:role/pods"}, Identity: &pb.BindingSpec_Service{Service: "bound"},
	}); err != nil {
		t.Fatal(err)
	}
	register := func(from string, req *pb.RegisterRequest) (string, error) {
		req.Address = cmp.Or(req.GetAddress(), "10.0.0.1:80")
		peer := identity.Peer{ID: identity.ID{TrustDomain: "fairlead", Role: identity.Agent, Name: "vm-1"}, Address: cmp.Or(from, "10.0.0.1:50000")}
		resp, err := w.api.Registry.Register(identity.ContextWithPeer(w.ctx, peer), req)
		if err == nil && resp.GetInstance() == "" {
			err = errors.New("the agent was challenged")
		}
		return cmp.Or(errcode.ReasonOf(err), string(errcode.CodeOf(err))), err
	}
	anonymous := []string{"10.0.0.1"}
	const invalid = string(errcode.Invalid)
	for i, tc := range []struct {
		from string
		req  *pb.RegisterRequest
		want string
	}{
		{"", &pb.RegisterRequest{Service: "vacant"}, ""},
		{"[::ffff:10.0.0.1]:50000", &pb.RegisterRequest{Service: "by-agents"}, ""},
		{"", &pb.RegisterRequest{Service: "abandoned"}, ""},
		{"", &pb.RegisterRequest{Service: "vacant", Address: "10.0.0.2:80"}, lease.ReasonAddressUnproven},
		{"", &pb.RegisterRequest{Service: "vacant", Address: "vm-1.example:80"}, lease.ReasonAddressUnproven},
		{"local", &pb.RegisterRequest{Service: "vacant"}, lease.ReasonAddressUnproven},
		{"127.0.0.1:50000", &pb.RegisterRequest{Service: "vacant", Address: "127.0.0.1:80"}, invalid},

		{"", &pb.RegisterRequest{Service: "deployed"}, invalid},
		{"", &pb.RegisterRequest{Service: "discovered"}, invalid},
		{"", &pb.RegisterRequest{Service: "static"}, invalid},
		{"", &pb.RegisterRequest{Service: "by-others"}, lease.ReasonNameInUse},
		{"", &pb.RegisterRequest{Service: "restarting"}, lease.ReasonNameInUse},
		{"", &pb.RegisterRequest{Service: "bound"}, lease.ReasonNameInUse},
		{"", &pb.RegisterRequest{Service: "elsewhere"}, lease.ReasonNameInUse},
		{"", &pb.RegisterRequest{Service: "mine"}, ""},
		{"", &pb.RegisterRequest{Service: "theirs"}, lease.ReasonAgentNotListed},
		{"", &pb.RegisterRequest{Service: "versioned", Revision: "v2"}, ""},
		{"", &pb.RegisterRequest{Service: "versioned"}, lease.ReasonRevisionNotListed},

		{"", &pb.RegisterRequest{Service: "private"}, ""},
		{"", &pb.RegisterRequest{Service: "private", AnonymousFrom: anonymous}, lease.ReasonAnonymous},
		{"", &pb.RegisterRequest{Service: "mine", AnonymousFrom: anonymous}, ""},
		{"", &pb.RegisterRequest{Service: "mine", AnonymousFrom: []string{"10.0.0.1", "10.1.0.9"}}, lease.ReasonAnonymous},

		{"", &pb.RegisterRequest{Service: "vacant", Protocol: "udp"}, invalid},
		{"", &pb.RegisterRequest{Service: "vacant", Ports: map[string]int32{"admin": 65536}}, invalid},
		{"", &pb.RegisterRequest{Service: "vacant", Tags: slices.Repeat([]string{"a"}, maxTags+1)}, invalid},
		{"", &pb.RegisterRequest{Service: "vacant", Tags: slices.Repeat([]string{strings.Repeat("a", 500)}, 20)}, invalid},
		{"", &pb.RegisterRequest{Service: "vacant", Name: "one", Node: "vm-2", Tags: []string{"blue"}, AnonymousFrom: anonymous}, ""},
	} {
		if got, err := register(tc.from, tc.req); got != tc.want {
			t.Errorf("case %d, %v: got %q (%v), want %q", i, tc.req, got, err, tc.want)
		}
	}
	if got := leases.registered[len(leases.registered)-1].Metadata; got != "name=one&node=vm-1&tag=blue" {
		t.Errorf("metadata = %s, want the agent's own name as the node", got)
	}
	w.setSource("abandoned", ownership.Lease)
	if _, err := register("", &pb.RegisterRequest{Service: "abandoned"}); err != nil {
		t.Errorf("a second instance of a name that agents have taken: %v", err)
	}

	w.put(authz.KindMode.Name, authz.ModeRecordName, authz.ModeRecord{Mode: authz.Deny})
	answers := map[string]bool{}
	for _, name := range []string{"unknown", "deployed", "theirs", "bound"} {
		_, err := register("", &pb.RegisterRequest{Service: name, AnonymousFrom: anonymous})
		answers[strings.ReplaceAll(fmt.Sprint(err), name, "NAME")] = true
	}
	if len(answers) != 1 {
		t.Errorf("under default deny, an anonymous program can tell names apart: %v", answers)
	}
}
