package users

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/openid"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

var (
	kindUserResource = resource.NewKind[*pb.UserSpec]()
	kindProvider     = resource.NewKind[*pb.OIDCProvider]()
	kindGroup        = resource.NewKind[*pb.OIDCGroupSpec]()
)

// Register adds the kinds User, OIDCProvider and OIDCGroup. apiURL is where users log in.
func (s *Service) Register(r *resource.Registry, apiURL string) {
	resource.Register(r, kindUserResource, userHandler{s})
	resource.Register(r, kindProvider, providerHandler{s, apiURL})
	resource.Register(r, kindGroup, groupHandler{s})
}

type userHandler struct{ *Service }

func (h userHandler) Names(ctx context.Context) (names []string, _ error) {
	docs, _, err := h.store.List(ctx, store.Query{Kind: KindAccount.Name})
	for _, d := range docs {
		names = append(names, d.Name)
	}
	return names, err
}

// read returns a user, or nil, and the OIDC configuration, or nil.
func (h userHandler) read(ctx context.Context, name string) (*User, *OIDC, error) {
	u, _, _, err := records.Get(ctx, h.store, KindAccount, name)
	config, _, _, configErr := records.Get(ctx, h.store, KindOIDC, oidcRecord)
	return u, config, cmp.Or(err, records.IgnoreCorrupt(configErr))
}

func (h userHandler) Load(ctx context.Context, name string) (*pb.UserSpec, error) {
	u, config, err := h.read(ctx, name)
	if u == nil {
		return nil, err
	}
	return &pb.UserSpec{Grants: GrantsProto(config.grantsOf(u))}, err
}

func (h userHandler) ReportStatus(ctx context.Context, _ *pb.UserSpec, r *pb.Resource) error {
	u, config, err := h.read(ctx, r.GetName())
	if u == nil {
		return err
	}
	status := &pb.UserStatus{Groups: u.Groups}
	for _, t := range u.Tokens {
		if t.Revoked = config.revoked(t); t.Active(time.Now()) {
			if status.ActiveTokens++; t.ExpiresAt.After(status.AccessUntil.AsTime()) {
				status.AccessUntil = timestamppb.New(t.ExpiresAt)
			}
		}
		status.Tokens = append(status.Tokens, tokenProto(u.Name, t))
	}
	r.Managed = IsOIDC(u.Name)
	apikind.SetStatus(r, status)
	return err
}

func (h userHandler) Apply(ctx context.Context, c *resource.Change[*pb.UserSpec]) error {
	grants := mergeGrants(nil, grantsFromProto(c.New.GetGrants()))
	switch c.New.Grants = GrantsProto(grants); {
	case IsOIDC(c.Name):
		return errcode.New(errcode.Invalid, "change those with `fairlead set group/GROUP`", "the roles of an OIDC user come from its groups")
	case !namePattern().MatchString(c.Name):
		return errcode.New(errcode.Invalid, "use 1 to 63 lowercase letters, digits, dots, dashes or underscores, starting with a letter or digit",
			"invalid user name %q", c.Name)
	}
	if err := checkGrants(grants); err != nil || c.Same() {
		return err
	}
	var unreserved records.Tx
	for _, operator := range []string{c.Name, replacementSuffix.ReplaceAllString(c.Name, "")} {
		unreserved.RequireVersion(kindOperator, operator, 0)
	}
	if !c.Exists && store.AsConflict(unreserved.Commit(ctx, h.store)) != nil {
		return errcode.New(errcode.Exists, "choose another name, so that the audit log distinguishes the two",
			"the name %s is reserved for the operator credential, which is named after the account that runs the control plane", c.Name)
	}
	return update(ctx, h.Service, KindAccount, c.Name, func(u *User) (*User, error) {
		u = cmp.Or(u, &User{Name: c.Name})
		u.Grants = grants
		return u, nil
	})
}

// Delete deletes a local user. For an OIDC user it revokes all sessions, and keeps the record so that
// used ID tokens still cannot be replayed.
func (h userHandler) Delete(ctx context.Context, c *resource.Change[*pb.UserSpec]) error {
	return update(ctx, h.Service, KindAccount, c.Name, func(u *User) (*User, error) {
		if u == nil || !IsOIDC(c.Name) {
			return nil, nil
		}
		for i := range u.Tokens {
			u.Tokens[i].Revoked = true
		}
		c.Note("SessionsRevoked", "Its sessions are revoked. To prevent another login, remove the user from the groups at the provider.")
		return u, nil
	})
}

type providerHandler struct {
	*Service
	apiURL string
}

func (providerHandler) Names(context.Context) ([]string, error) {
	return []string{apikind.Singleton}, nil
}

func (h providerHandler) Load(ctx context.Context, _ string) (*pb.OIDCProvider, error) {
	c, _, _, err := records.Get(ctx, h.store, KindOIDC, oidcRecord)
	if c == nil {
		return nil, err
	}
	return &pb.OIDCProvider{
		Issuer: c.Issuer, ClientId: c.ClientID, Scopes: c.Scopes, CaPem: c.CA,
		UsernameClaim: c.UsernameClaim, GroupsClaim: c.GroupsClaim, SessionTtl: durationpb.New(c.SessionTTL),
	}, err
}

func (h providerHandler) ReportStatus(_ context.Context, _ *pb.OIDCProvider, r *pb.Resource) error {
	apikind.SetStatus(r, &pb.OIDCProviderStatus{ApiUrl: h.apiURL, CaFingerprint: identity.ShortFingerprint(h.ca.Fingerprint())})
	return nil
}

// Apply stores a provider after checking that it responds.
func (h providerHandler) Apply(ctx context.Context, c *resource.Change[*pb.OIDCProvider]) error {
	p := c.New
	p.UsernameClaim, p.GroupsClaim = cmp.Or(p.UsernameClaim, "email"), cmp.Or(p.GroupsClaim, "groups")
	if p.SessionTtl = durationpb.New(cmp.Or(p.GetSessionTtl().AsDuration(), defaultSessionTTL)); c.Same() {
		return nil
	}
	config := OIDC{
		ID: rand.Text(), Provider: openid.Provider{Issuer: p.Issuer, ClientID: p.ClientId, Scopes: p.Scopes, CA: p.CaPem},
		UsernameClaim: p.UsernameClaim, GroupsClaim: p.GroupsClaim, SessionTTL: p.SessionTtl.AsDuration(),
	}
	if config.SessionTTL < 0 || config.SessionTTL > maxSessionTTL {
		return errcode.New(errcode.Invalid, "use a value such as 8h", "sessionTtl must be positive and at most 24 hours")
	}
	if err := config.Check(ctx); err != nil {
		return errcode.Wrap(errcode.Invalid, "check issuer, clientId and caPem; the control plane must be able to reach the provider", err)
	}
	c.Note("LoginCommand", "Users whose groups have roles log in with: fairlead auth login {url} --ca-fingerprint {fingerprint}",
		h.apiURL, identity.ShortFingerprint(h.ca.Fingerprint()))
	return update(ctx, h.Service, KindOIDC, oidcRecord, func(old *OIDC) (*OIDC, error) {
		old = cmp.Or(old, &OIDC{})
		config.Groups = old.Groups
		if old.Issuer == p.Issuer && old.ClientID == p.ClientId && old.UsernameClaim == p.UsernameClaim && old.GroupsClaim == p.GroupsClaim {
			config.ID = old.ID
		}
		return &config, nil
	})
}

// Delete also deletes the groups, and ends all sessions.
func (h providerHandler) Delete(ctx context.Context, _ *resource.Change[*pb.OIDCProvider]) error {
	return update(ctx, h.Service, KindOIDC, oidcRecord, func(*OIDC) (*OIDC, error) { return nil, nil })
}

type groupHandler struct{ *Service }

func (h groupHandler) groups(ctx context.Context) (map[string]rbac.Grants, error) {
	config, _, _, err := records.Get(ctx, h.store, KindOIDC, oidcRecord)
	return cmp.Or(config, &OIDC{}).Groups, err
}

func (h groupHandler) Names(ctx context.Context) ([]string, error) {
	groups, err := h.groups(ctx)
	return slices.Collect(maps.Keys(groups)), err
}

func (h groupHandler) Load(ctx context.Context, name string) (*pb.OIDCGroupSpec, error) {
	groups, err := h.groups(ctx)
	if groups[name] == nil {
		return nil, err
	}
	return &pb.OIDCGroupSpec{Grants: GrantsProto(groups[name])}, err
}

func (h groupHandler) Apply(ctx context.Context, c *resource.Change[*pb.OIDCGroupSpec]) error {
	grants := mergeGrants(nil, grantsFromProto(c.New.GetGrants()))
	c.New.Grants = GrantsProto(grants)
	if err := checkGrants(grants); err != nil || c.Same() {
		return err
	}
	return update(ctx, h.Service, KindOIDC, oidcRecord, func(config *OIDC) (*OIDC, error) {
		switch {
		case config == nil:
			return nil, oidcNotConfigured()
		case !c.Exists && len(config.Groups) >= maxGroups:
			return nil, errcode.New(errcode.Exhausted, "delete one", "%d groups have roles, which is the limit", maxGroups)
		case config.Groups == nil:
			config.Groups = map[string]rbac.Grants{}
		}
		config.Groups[c.Name] = grants
		return config, nil
	})
}

func (h groupHandler) Delete(ctx context.Context, c *resource.Change[*pb.OIDCGroupSpec]) error {
	return update(ctx, h.Service, KindOIDC, oidcRecord, func(config *OIDC) (*OIDC, error) {
		delete(cmp.Or(config, &OIDC{}).Groups, c.Name)
		return config, nil
	})
}

// tokenProto converts a token of the named user to its API form.
func tokenProto(user string, t Token) *pb.UserToken {
	state := pb.UserToken_STATE_ACTIVE
	if t.Revoked {
		state = pb.UserToken_STATE_REVOKED
	} else if !t.Active(time.Now()) {
		state = pb.UserToken_STATE_EXPIRED
	}
	return &pb.UserToken{
		Id: t.ID, User: user, Description: t.Description, State: state,
		CreatedBy: t.CreatedBy, CreateTime: timestamppb.New(t.CreatedAt), ExpireTime: timestamppb.New(t.ExpiresAt),
	}
}

func grantsFromProto(grants []*pb.RoleGrant) (out rbac.Grants) {
	for _, g := range grants {
		out = append(out, rbac.Grant{Role: rbac.Role(g.GetRole()), Services: g.GetServices(), Owners: g.GetOwners(), Domains: g.GetDomains()})
	}
	return out
}

// GrantsProto converts grants to their API form.
func GrantsProto(grants rbac.Grants) (out []*pb.RoleGrant) {
	for _, g := range grants {
		out = append(out, &pb.RoleGrant{Role: string(g.Role), Services: g.Services, Owners: g.Owners, Domains: g.Domains})
	}
	return out
}
