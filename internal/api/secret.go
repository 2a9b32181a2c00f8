package api

import (
	"context"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// secretAPI implements SecretAPIService.
type secretAPI struct{ *deps }

// SetSecret adds a version to a secret.
func (a *secretAPI) SetSecret(ctx context.Context, req *fairleadv1.SetSecretRequest) (*fairleadv1.SetSecretResponse, error) {
	return a.setSecret(ctx, req, false)
}

func (a *secretAPI) setSecret(ctx context.Context, req *fairleadv1.SetSecretRequest, withRelease bool) (*fairleadv1.SetSecretResponse, error) {
	set := a.Secrets.Set
	if withRelease {
		set = a.Secrets.SetWithRelease
	}
	s, added, err := set(ctx, req.GetNamespace(), req.GetName(), req.GetValues(), authorOf(ctx))
	if err != nil {
		return nil, err
	}
	users, err := a.Secrets.Users(ctx)
	if err != nil { // the version is stored, so the request has succeeded
		a.Log.Warn("cannot list the users of a secret", "secret", s.Name, "error", err)
	}
	return &fairleadv1.SetSecretResponse{Secret: secretProto(s, users[s.Name]), Unchanged: !added}, nil
}

// GetSecret describes a secret's versions and users.
func (a *secretAPI) GetSecret(ctx context.Context, req *fairleadv1.GetSecretRequest) (*fairleadv1.GetSecretResponse, error) {
	s, err := a.Secrets.Get(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	users, err := a.Secrets.Users(ctx)
	return &fairleadv1.GetSecretResponse{Secret: secretProto(s, users[s.Name])}, err
}

// ListSecrets describes all secrets.
func (a *secretAPI) ListSecrets(ctx context.Context, _ *fairleadv1.ListSecretsRequest) (*fairleadv1.ListSecretsResponse, error) {
	all, err := a.Secrets.List(ctx)
	if err != nil {
		return nil, err
	}
	users, err := a.Secrets.Users(ctx)
	out := &fairleadv1.ListSecretsResponse{}
	for _, s := range all {
		out.Secrets = append(out.Secrets, secretProto(s, users[s.Name]))
	}
	return out, err
}

// DeleteSecret deletes a secret that is not in use.
func (a *secretAPI) DeleteSecret(ctx context.Context, req *fairleadv1.DeleteSecretRequest) (*fairleadv1.DeleteSecretResponse, error) {
	stopped, err := a.Secrets.Delete(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	a.Log.Info("deleted a secret", "secret", req.GetName(), "by", authenticatedName(ctx))
	revisions := wire.MapSlice(stopped, func(u secret.User) string { return u.Revision })
	return &fairleadv1.DeleteSecretResponse{AffectedRevisions: slices.Compact(revisions)}, nil
}

func secretProto(s secret.Secret, users []secret.User) *fairleadv1.Secret {
	out := &fairleadv1.Secret{Name: s.Name, Namespace: s.Namespace}
	for _, v := range s.Versions {
		out.Versions = append(out.Versions, &fairleadv1.SecretVersion{
			Version: int32(v.Number), Keys: v.Keys, CreatedAt: timestamppb.New(v.At), CreatedBy: v.By,
		})
	}
	for _, u := range users {
		out.Users = append(out.Users, &fairleadv1.SecretUser{
			Service: u.Service, Revision: u.Revision, Version: int32(u.Version), Active: u.Active,
		})
	}
	return out
}
