package enrollment

import (
	"crypto/tls"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestIssueAgentWorkload_GivesNoneOfTheAgentsAccess(t *testing.T) {
	ca, st := must(identity.OpenCA(t.TempDir(), identity.CAOptions{})), memory.Open(memory.Options{})
	t.Cleanup(func() { ca.Close(); st.Close() })
	s := &Service{Store: tabletest.Open(t, st), CA: ca, Revocations: &identity.RevocationList{}}
	csr := must(must(credential.NewKey()).NewCSR())
	issue := func(p identity.Peer, workload string) ([]byte, error) {
		return s.IssueAgentWorkload(identity.ContextWithPeer(t.Context(), p), workload, csr)
	}
	agent := identity.Peer{
		ID: identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Agent, Name: "m1"}, Attestation: identity.Attestation{Binding: "b1"},
	}
	chain := must(credential.ParseCerts(must(issue(agent, "shop"))))
	p := must(identity.PeerOf(tls.ConnectionState{PeerCertificates: chain}))
	if got := p.Caller().String(); got != "agent/m1/shop" {
		t.Errorf("the caller is %s", got)
	}
	if want := agent.RevocableIDs(); !slices.Equal(p.RevocableIDs(), want) {
		t.Errorf("it is revoked with %v, want %v", p.RevocableIDs(), want)
	}
	for _, rule := range rpcauth.Rules() {
		for _, procedure := range slices.Concat(rule.Procedures, rpcauth.UserProcedures()) {
			if rpcauth.Authorize(rule.Socket, procedure, p) == nil {
				t.Errorf("it may call %s on %s", procedure, rule.Socket)
			}
		}
	}

	expired, caller := agent, agent
	expired.Expired, caller.ID.Role = true, identity.Caller
	for workload, p := range map[string]identity.Peer{"expired": expired, "caller": caller, "workload": p, "a/b": agent, "..": agent} {
		if _, err := issue(p, workload); err == nil {
			t.Errorf("%s got a certificate for %q", p, workload)
		}
	}
}
