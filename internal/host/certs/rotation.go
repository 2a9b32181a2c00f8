package certs

import (
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// Rotation moves a host's assignment tokens to the new root during a CA rotation, and reports when
// the host no longer depends on the old one. It is not safe for concurrent use.
type Rotation struct {
	Keys credential.Source
	// Renew calls IdentityService.RenewAssignments.
	Renew func(context.Context, *pb.RenewAssignmentsRequest) (*pb.RenewAssignmentsResponse, error)

	reported uint64 // the CA version that the control plane has recorded
}

// Assignments gives a Rotation access to the host's assignment tokens.
type Assignments interface {
	Tokens() []string
	// ReplaceTokens durably replaces each token that is a key of renewed.
	ReplaceTokens(renewed map[string]string) error
}

// Advance renews outdated tokens. certsCurrent reports whether all services' certificates were issued
// with the given CA bundle. It does nothing unless a rotation is in progress or has just ended.
func (r *Rotation) Advance(ctx context.Context, assignments Assignments, certsCurrent func(bundle []byte) bool) error {
	own, err := r.Keys.Current()
	if err != nil {
		return err
	}
	version := credential.CAVersion(own.Leaf)
	if version == 0 || version == r.reported && len(own.Bundle) == 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, issueTimeout)
	defer cancel()
	outdated := slices.DeleteFunc(assignments.Tokens(), func(token string) bool { return identity.AssignmentIsCurrent(own, token) })
	if len(outdated) > 0 {
		resp, err := r.Renew(ctx, &pb.RenewAssignmentsRequest{Tokens: outdated})
		if err != nil {
			return err
		}
		renewed := map[string]string{}
		for i, token := range resp.GetTokens() {
			if token != "" && i < len(outdated) { // an invalid token cannot depend on the old root
				renewed[outdated[i]] = token
			}
		}
		if err := assignments.ReplaceTokens(renewed); err != nil {
			return err
		}
	}
	if version == r.reported || !certsCurrent(credential.EncodeCerts(own.Bundle...)) {
		return nil
	}
	if _, err := r.Renew(ctx, &pb.RenewAssignmentsRequest{CaVersion: version}); err != nil {
		return err
	}
	r.reported = version
	return nil
}
