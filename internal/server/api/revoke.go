package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// issuedIdentity records that a name is in use.
type issuedIdentity struct {
	Role  identity.Role `json:"role"`
	Name  string        `json:"name"`
	At    time.Time     `json:"at"` // most recent issue
	By    string        `json:"by,omitempty"`
	Token string        `json:"token,omitempty"` // ID of the join token, if one was used
	Times uint32        `json:"times"`
}

func issuedKey(role identity.Role, name string) store.Key {
	return store.Key{Kind: service.KindIdentity, Name: string(role) + "." + name}
}

// revoked says that an identity is refused, for good.
type revoked struct {
	Role   identity.Role `json:"role"`
	Name   string        `json:"name"`
	At     time.Time     `json:"at"`
	By     string        `json:"by,omitempty"`
	Reason string        `json:"reason,omitempty"`
}

func revokedKey(role identity.Role, name string) store.Key {
	return store.Key{Kind: service.KindRevoked, Name: string(role) + "." + name}
}

// claimName records an identity before its certificate is returned. Of concurrent claims, one
// succeeds. A name that is in use needs reissue, unless the same join token is being retried.
func (a *API) claimName(ctx context.Context, id identity.ID, token string, reissue bool) error {
	if err := a.notRevoked(ctx, id.Role, id.Name); err != nil {
		return err
	}
	key := issuedKey(id.Role, id.Name)
	rec, version, found, err := get[issuedIdentity](ctx, a.Store, key.Kind, key.Name)
	switch {
	case err != nil:
		return err
	case token != "" && rec.Token == token:
		return nil
	case found && !reissue && token != "":
		return nameInUse(id.Role, id.Name)
	case found && !reissue:
		return errcode.New(errcode.Exists,
			"renew it where it is: fairlead identity renew FOLDER; give it to another key as well: --again; if the key is lost or stolen: fairlead identity revoke "+id.Name+", and take another name",
			"the identity of caller %s was given already, on %s by %s", id.Name, rec.At.UTC().Format("2006-01-02 15:04 UTC"), orSomebody(rec.By))
	}
	body, err := json.Marshal(issuedIdentity{
		Role: id.Role, Name: id.Name, At: a.Now(), By: principal(ctx), Token: token, Times: rec.Times + 1,
	})
	if err != nil {
		return fmt.Errorf("cannot encode an identity record: %w", err)
	}
	err = a.apply(ctx, store.Apply{
		ID: a.NewID(), Checks: []store.Check{{Key: revokedKey(id.Role, id.Name)}},
		Writes: []store.Write{{Key: key, Expect: version, Body: body}},
	})
	if store.AsConflict(err) != nil {
		return errcode.New(errcode.Conflict, "check `fairlead identity list` and try again",
			"%s was issued or revoked by a concurrent request", id)
	}
	return err
}

func orSomebody(name string) string {
	if name == "" {
		return "somebody"
	}
	return name
}

// notRevoked says that an identity is refused, where it is.
func (a *API) notRevoked(ctx context.Context, role identity.Role, name string) error {
	rec, _, found, err := get[revoked](ctx, a.Store, service.KindRevoked, revokedKey(role, name).Name)
	if err != nil || !found {
		return err
	}
	return errcode.New(errcode.Forbidden, "take another name: one that was revoked is never given again",
		"the identity of %s %s was revoked on %s by %s", role, name, rec.At.UTC().Format("2006-01-02 15:04 UTC"), orSomebody(rec.By))
}

// mostReason bounds what is kept of why.
const mostReason = 500

// RevokeIdentity refuses an identity from now on.
func (a *API) RevokeIdentity(ctx context.Context, m *fairleadv1.RevokeIdentityRequest) (*fairleadv1.RevokeIdentityResponse, error) {
	subject := m.GetName()
	if m.GetRole() != "" {
		subject = m.GetRole() + "/" + subject
	}
	role, name, err := identity.ParseRevocable(subject)
	if err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "use ROLE/NAME; `fairlead identity revoke --help` lists the roles", err)
	}
	id := identity.ID{TrustDomain: a.Authority.TrustDomain(), Role: role, Name: name}
	err = a.revoke(ctx, role, name, cut(m.GetReason(), mostReason), func(w ...store.Write) error {
		if len(w) == 0 {
			return nil
		}
		return a.apply(ctx, store.Apply{ID: a.NewID(), Writes: w, Essential: true})
	})
	if err != nil {
		return nil, err
	}
	return &fairleadv1.RevokeIdentityResponse{Identity: id.String()}, nil
}

// revoke passes the revocation record to commit and then enforces it. If the identity is already
// revoked, commit receives no writes, which preserves the original author and reason.
func (a *API) revoke(
	ctx context.Context, role identity.Role, name, reason string, commit func(...store.Write) error,
) error {
	key := revokedKey(role, name)
	if _, err := a.Store.Get(ctx, key); err == nil {
		return commit()
	} else if !errors.Is(err, store.ErrNotFound) {
		return err
	}
	rec := revoked{Role: role, Name: name, At: a.Now(), By: principal(ctx), Reason: reason}
	body, err := json.Marshal(rec)
	if err != nil {
		return fmt.Errorf("cannot encode a revocation: %w", err)
	}
	if err := commit(store.Write{Key: key, Any: true, Body: body}); err != nil {
		return err
	}
	subject := string(role) + "/" + name
	a.Log.Info("identity revoked", "identity", subject, "by", rec.By, "reason", reason)
	if err := a.Refusals.Add([]string{subject}); err != nil {
		a.Log.Warn("cannot save the local copy of the revocation list; will retry", "error", err)
	}
	return nil
}

// ErrRevocationsNotSaved means that all revocations are enforced, but a copy was not written.
var ErrRevocationsNotSaved = errors.New("cannot save revocations")

// SyncRevocations merges the store's revocations and this server's local copy in both directions.
// The store lacks some after it has been restored from a backup.
func (a *API) SyncRevocations(ctx context.Context) error {
	local, _ := a.Refusals.List() // before the store, so a concurrent revocation does not look lost
	docs, _, err := a.Store.List(ctx, store.Query{Kind: service.KindRevoked})
	if err != nil {
		return err
	}
	stored := make(map[string]bool, len(docs))
	for _, d := range docs {
		stored[strings.Replace(d.Name, ".", "/", 1)] = true // the key, in case the body is corrupt
	}
	err = a.Refusals.Add(slices.Collect(maps.Keys(stored)))
	for _, subject := range local {
		if stored[subject] {
			continue
		}
		_, restoreErr := a.RevokeIdentity(ctx, &fairleadv1.RevokeIdentityRequest{
			Name: subject, Reason: "missing from the store; recovered from control's local copy",
		})
		err = cmp.Or(err, restoreErr)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrRevocationsNotSaved, err)
	}
	return nil
}

// revocationAlerts reports revocations that a connected gateway or relay enforces and control
// lacks, which happens when control's whole data directory is restored.
func (a *API) revocationAlerts() (alerts []string) {
	const maxListed = 10
	for request, peer := range a.revocationClients.Range {
		var lost []string
		for _, subject := range request.(*fairleadv1.FollowRefusalsRequest).GetEnforced() {
			role, name, err := identity.ParseRevocable(subject)
			if err == nil && !a.Refusals.Refused(identity.ID{Role: role, Name: name}) {
				lost = append(lost, subject)
			}
		}
		if len(lost) > 0 {
			alerts = append(alerts, fmt.Sprintf("Control lacks %d of the revocations that %s enforces, "+
				"probably after a restore: %s. Run `fairlead identity revoke` for each.",
				len(lost), peer, strings.Join(lost[:min(len(lost), maxListed)], ", ")))
		}
	}
	slices.Sort(alerts)
	return slices.Compact(alerts)
}

// ListIdentities lists the identities that joined, were issued to callers, or were revoked.
func (a *API) ListIdentities(ctx context.Context) (*fairleadv1.ListIdentitiesResponse, error) {
	given, _, err := list[issuedIdentity](ctx, a.Store, service.KindIdentity, nil)
	if err != nil {
		return nil, err
	}
	refused, _, err := list[revoked](ctx, a.Store, service.KindRevoked, nil)
	if err != nil {
		return nil, err
	}
	all := map[string]*fairleadv1.GivenIdentity{} // :: ROLE/NAME → it
	of := func(role identity.Role, name string) *fairleadv1.GivenIdentity {
		key := string(role) + "/" + name
		if all[key] == nil {
			all[key] = &fairleadv1.GivenIdentity{Role: string(role), Name: name}
		}
		return all[key]
	}
	for _, g := range given {
		x := of(g.Role, g.Name)
		x.Given, x.GivenBy, x.Times = timestamppb.New(g.At), g.By, g.Times
	}
	for _, r := range refused {
		x := of(r.Role, r.Name)
		x.Revoked, x.RevokedBy, x.Reason = timestamppb.New(r.At), r.By, r.Reason
	}
	resp := &fairleadv1.ListIdentitiesResponse{}
	for _, x := range all {
		resp.Identities = append(resp.Identities, x)
	}
	slices.SortFunc(resp.Identities, func(x, y *fairleadv1.GivenIdentity) int {
		return strings.Compare(x.GetRole()+"/"+x.GetName(), y.GetRole()+"/"+y.GetName())
	})
	return resp, nil
}

// FollowRefusals streams the revocation list to a relay or gateway.
func (i identityGRPC) FollowRefusals(m *fairleadv1.FollowRefusalsRequest, s grpc.ServerStreamingServer[fairleadv1.FollowRefusalsResponse]) error {
	i.api.revocationClients.Store(m, identity.PeerFromContext(s.Context()))
	defer i.api.revocationClients.Delete(m)
	for {
		refused, changed := i.api.Refusals.List()
		if err := s.Send(&fairleadv1.FollowRefusalsResponse{Refused: refused}); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-s.Context().Done():
			return s.Context().Err()
		}
	}
}
