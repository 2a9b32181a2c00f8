package certs

import (
	"context"
	"log/slog"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// oneToken is a host with a single slot.
type oneToken struct{ token string }

func (o *oneToken) Tokens() []string { return []string{o.token} }

func (o *oneToken) ReplaceTokens(renewed map[string]string) error {
	o.token = renewed[o.token]
	return nil
}

func TestAdvanceRotation_ReportsOnlyWhenNothingUsesOldRoot(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ca, err := identity.OpenCA(t.TempDir(), identity.CAOptions{})
	check(err)
	defer ca.Close()
	keys, err := identity.OpenKeystore(t.TempDir())
	check(err)
	var reported uint64
	var issueErr, renewErr error
	m := &Manager{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Issuer: Issuer{
		Bundle: keys.Bundle,
		Issue: func(_ context.Context, holder Holder, csr []byte) ([]byte, []byte, error) {
			cert, _ := ca.Sign(csr, identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Service, Name: holder.Service})
			return cert, ca.Bundle(), issueErr
		},
		Rotation: &Rotation{Keys: keys, Renew: func(_ context.Context, req *pb.RenewAssignmentsRequest) (*pb.RenewAssignmentsResponse, error) {
			if reported = max(reported, req.GetCaVersion()); len(req.GetTokens()) == 0 {
				return nil, nil
			}
			token, _ := ca.SignAssignment(nil)
			return &pb.RenewAssignmentsResponse{Tokens: []string{token}}, renewErr
		}},
	}}
	slot, services := &oneToken{}, map[Holder][]Instance{{Service: "web"}: nil}
	for _, step := range []struct {
		version, want      uint64
		issueErr, renewErr error
	}{
		{version: 0, want: 0},
		{version: 1, want: 0, issueErr: errcode.Unavailable},
		{version: 1, want: 1},
		{version: 2, want: 1, renewErr: errcode.Unavailable},
		{version: 2, want: 2},
		{version: 3, want: 3},
	} {
		if ca.Roots().Version < step.version {
			next, err := ca.NextRoots(ca.Roots())
			check(err)
			check(ca.Adopt(next))
		} else if step.version == 0 {
			slot.token, _ = ca.SignAssignment(nil)
		}
		check(ca.Issue(keys, identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Host, Name: "h1"}))
		issueErr, renewErr = step.issueErr, step.renewErr
		m.Refresh(t.Context(), services)
		m.AdvanceRotation(t.Context(), services, slot)
		if _, err := keys.VerifyAssignment(slot.token); err != nil || reported != step.want {
			t.Fatalf("%+v: reported version %d; the token's error is %v", step, reported, err)
		}
	}
}
