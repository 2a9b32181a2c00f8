package users

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

var (
	viewer = rbac.Grants{{Role: rbac.Viewer}}
	admin  = rbac.Grants{{Role: rbac.Admin}}
)

type fakeCA struct{}

func (fakeCA) Fingerprint() string { return strings.Repeat("ab", 32) }
func (fakeCA) TrustDomain() string { return identity.DefaultTrustDomain }

// replicaStore is one replica's connection to the store. It counts reads, and can delay its watch.
type replicaStore struct {
	store.Store
	lag   time.Duration
	reads atomic.Int64
	down  atomic.Bool
}

func (s *replicaStore) Get(ctx context.Context, key store.Key) (store.Document, error) {
	s.reads.Add(1)
	return s.Store.Get(ctx, key)
}

func (s *replicaStore) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	if s.reads.Add(1); s.down.Load() {
		return nil, 0, store.ErrUnavailable
	}
	return s.Store.List(ctx, q)
}

func (s *replicaStore) Watch(ctx context.Context, after uint64) (store.Watcher, error) {
	w, err := s.Store.Watch(ctx, after)
	return laggingWatcher{w, s.lag}, err
}

type laggingWatcher struct {
	store.Watcher
	lag time.Duration
}

func (w laggingWatcher) Next(ctx context.Context) (store.Commit, error) {
	commit, err := w.Watcher.Next(ctx)
	if err == nil {
		time.Sleep(w.lag)
	}
	return commit, err
}

// replicas are two control-plane replicas on one store.
type replicas struct {
	t      *testing.T
	a, b   *Service
	storeB *replicaStore
}

// newReplicas returns replicas of which b learns of commits after lag.
func newReplicas(t *testing.T, lag time.Duration) *replicas {
	st := memory.Open(memory.Options{})
	r := &replicas{t: t, storeB: &replicaStore{Store: st, lag: lag}}
	r.a, r.b = New(tabletest.Open(t, st), fakeCA{}, slog.New(slog.DiscardHandler)), New(tabletest.Open(t, r.storeB), fakeCA{}, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	t.Cleanup(func() { running.Wait(); st.Close() })
	for _, s := range []*Service{r.a, r.b} {
		running.Go(func() { s.Authenticator.Run(t.Context()) })
	}
	return r
}

func (r *replicas) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// resourcesOf returns the resources of s whose spec is an S.
func resourcesOf[S proto.Message](s *Service) tabletest.Resources[S] {
	r := &resource.Registry{DB: s.store}
	s.Register(r, "https://fairlead.invalid")
	return tabletest.Resources[S]{Registry: r}
}

func apply[S proto.Message](ctx context.Context, s *Service, name string, spec S) error {
	_, err := resourcesOf[S](s).Apply(ctx, name, spec, resource.Options{})
	return err
}

func remove[S proto.Message](ctx context.Context, s *Service, name string) error {
	_, err := resourcesOf[S](s).Delete(ctx, name, resource.Options{})
	return err
}

// add creates a user that must not exist yet.
func (r *replicas) add(name string, grants rbac.Grants) error {
	spec := &pb.UserSpec{Grants: GrantsProto(grants)}
	_, err := resourcesOf[*pb.UserSpec](r.a).Apply(r.t.Context(), name, spec, resource.Options{Version: new(uint64)})
	return err
}

// create adds a user and returns its first token.
func (r *replicas) create(name string, grants rbac.Grants, ttl time.Duration) Issued {
	r.t.Helper()
	r.must(r.add(name, grants))
	issued, err := r.a.CreateToken(r.t.Context(), name, "", ttl)
	r.must(err)
	return issued
}

// open starts a call on s, and returns its context with the peer.
func (r *replicas) open(s *Service, token Issued) context.Context {
	r.t.Helper()
	ctx, peer, err := s.Authenticator.Authenticate(r.t.Context(), token.Secret.Reveal())
	r.must(err)
	return identity.ContextWithPeer(ctx, peer)
}

func (r *replicas) authenticate(s *Service, token string) error {
	ctx, cancel := context.WithCancel(r.t.Context())
	defer cancel()
	_, _, err := s.Authenticator.Authenticate(ctx, token)
	return err
}

func wantDenied(t *testing.T, what string, err error, reason string) {
	t.Helper()
	if !errors.Is(err, errcode.Unauthenticated) || !errcode.HasReason(err, reason) {
		t.Errorf("%s: error %v, want Unauthenticated with reason %s", what, err, reason)
	}
}

func TestAuthenticate_DeniesBadTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplicas(t, 0)
		valid, expired, revoked, removed := r.create("ann", viewer, 0), r.create("bob", viewer, time.Hour), r.create("cy", viewer, 0), r.create("di", viewer, 0)
		r.must(r.a.RevokeToken(t.Context(), "cy", revoked.ID))
		r.must(remove[*pb.UserSpec](t.Context(), r.a, "di"))
		r.create("di", admin, 0)
		time.Sleep(time.Hour)
		unknown := identity.NewUserToken(fakeCA{}.Fingerprint())
		for name, tc := range map[string]struct{ token, reason string }{
			"empty":         {"", ReasonTokenInvalid},
			"truncated":     {valid.Secret.Reveal()[:40], ReasonTokenInvalid},
			"join token":    {strings.Replace(valid.Secret.Reveal(), "flu1", "fl1", 1), ReasonTokenInvalid},
			"unknown":       {unknown.Reveal(), ReasonTokenInvalid},
			"wrong secret":  {strings.Replace(unknown.Reveal(), unknown.ID(), valid.ID, 1), ReasonTokenInvalid},
			"other cluster": {identity.NewUserToken(strings.Repeat("cd", 32)).Reveal(), ReasonWrongAudience},
			"expired":       {expired.Secret.Reveal(), ReasonTokenExpired},
			"revoked":       {revoked.Secret.Reveal(), ReasonTokenRevoked},
			"name reused":   {removed.Secret.Reveal(), ReasonTokenInvalid},
		} {
			_, peer, err := r.b.Authenticator.Authenticate(t.Context(), tc.token)
			wantDenied(t, name, err, tc.reason)
			if owner := map[string]string{"expired": "bob", "revoked": "cy"}[name]; peer.ID.Name != owner || len(peer.Grants()) > 0 {
				t.Errorf("%s: peer = %+v, want the name %q and no grants", name, peer, owner)
			}
		}
		peer := identity.PeerFromContext(r.open(r.b, valid))
		if peer.ID.Role != identity.User || peer.ID.Name != "ann" || peer.User.Credential != valid.ID || peer.Grants()[0].Role != rbac.Viewer {
			t.Errorf("peer = %+v", peer)
		}

		docs, _, err := r.storeB.List(t.Context(), store.Query{})
		r.must(err)
		secret := strings.Split(valid.Secret.Reveal(), ".")[2]
		if strings.Contains(fmt.Sprintf("%s %v %#v", docs[0].Body, valid, valid), secret) || docs[0].Key != records.Key(KindAccount, "ann") {
			t.Error("the secret is stored or printed")
		}
	})
}

func TestAuthenticate_EndsCallsOnEveryReplica(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(context.Context, *Service, Issued) error
		reason string // empty if the call must continue
	}{
		"revoke": {func(ctx context.Context, s *Service, i Issued) error { return s.RevokeToken(ctx, i.User, i.ID) }, ReasonTokenRevoked},
		"remove": {func(ctx context.Context, s *Service, i Issued) error { return remove[*pb.UserSpec](ctx, s, i.User) }, ReasonTokenRevoked},
		"expire": {func(context.Context, *Service, Issued) error { time.Sleep(time.Hour); return nil }, ReasonTokenExpired},
		"change grants": {func(ctx context.Context, s *Service, i Issued) error {
			return apply(ctx, s, i.User, &pb.UserSpec{Grants: GrantsProto(viewer)})
		}, ReasonGrantsChanged},
		"revoke another token": {func(ctx context.Context, s *Service, i Issued) error {
			other, err := s.CreateToken(ctx, i.User, "", 0)
			return errors.Join(err, s.RevokeToken(ctx, i.User, other.ID))
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newReplicas(t, 100*time.Millisecond)
				ann, bob := r.create("ann", admin, time.Hour), r.create("bob", admin, 0)
				calls, bystander := []context.Context{r.open(r.a, ann), r.open(r.b, ann)}, r.open(r.b, bob)
				r.must(tc.change(t.Context(), r.a, ann))
				time.Sleep(2 * time.Second)
				for _, call := range calls {
					if tc.reason == "" {
						r.must(call.Err())
					} else {
						wantDenied(t, "call", context.Cause(call), tc.reason)
					}
				}
				r.must(bystander.Err())
			})
		})
	}
}

func TestAuthenticate_AcceptsTokenFromAnotherReplicaImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplicas(t, time.Second)
		r.open(r.b, r.create("ann", viewer, 0))
	})
}

func TestAuthenticate_FloodDoesNotLoadStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplicas(t, 0)
		ann := r.create("ann", viewer, 0).Secret.Reveal()
		synctest.Wait()
		r.storeB.reads.Store(0)
		for range 100 {
			r.must(r.authenticate(r.b, ann))
		}
		if n := r.storeB.reads.Load(); n != 0 {
			t.Errorf("a known token caused %d reads", n)
		}
		var flood sync.WaitGroup
		for range 1000 {
			time.Sleep(time.Millisecond)
			flood.Go(func() {
				wantDenied(t, "forged", r.authenticate(r.b, identity.NewUserToken(fakeCA{}.Fingerprint()).Reveal()), ReasonTokenInvalid)
			})
		}
		flood.Wait()
		if n := r.storeB.reads.Load(); n > 6 {
			t.Errorf("1,000 forged tokens in a second caused %d reads", n)
		}
		if n := len(r.b.Authenticator.calls); n != 0 {
			t.Errorf("the finished calls of %d users are still tracked", n)
		}

		r.storeB.down.Store(true)
		r.must(r.authenticate(r.b, ann))
		if err := r.authenticate(r.b, identity.NewUserToken(fakeCA{}.Fingerprint()).Reveal()); !errors.Is(err, errcode.Unavailable) {
			t.Errorf("unknown token during an outage: error %v, want Unavailable", err)
		}
	})
}

func TestCreateToken_CannotOutliveOwnCredential(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplicas(t, 0)
		r.create("ci", viewer, 0)
		ann := r.open(r.a, r.create("ann", admin, time.Hour))
		if _, err := r.a.CreateToken(ann, "ann", "", 2*time.Hour); !errcode.HasReason(err, ReasonLifetimeExceeded) {
			t.Errorf("error %v, want reason %s", err, ReasonLifetimeExceeded)
		}
		if _, err := r.a.CreateToken(ann, "oidc:ann@example.com", "", time.Minute); !errors.Is(err, errcode.Invalid) {
			t.Errorf("token for an OIDC user: error %v, want Invalid", err)
		}
		_, err := r.a.CreateToken(ann, "ann", "", time.Minute)
		r.must(err)
		_, err = r.a.CreateToken(ann, "ci", "", maxTokenTTL)
		r.must(err)
	})
}

func TestCreateToken_BoundsTheRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplicas(t, 0)
		first := r.create("ci", viewer, 0)
		for range 5 {
			for i := range maxActiveTokens {
				if _, err := r.a.CreateToken(t.Context(), "ci", "", time.Minute); errors.Is(err, errcode.Exhausted) != (i == maxActiveTokens-1) {
					t.Fatalf("token %d: error %v", i, err)
				}
			}
			time.Sleep(time.Minute)
		}
		r.open(r.b, first)
		if n := len(r.b.Authenticator.cache.byToken); n > maxActiveTokens+maxEndedTokens {
			t.Errorf("%d tokens are kept", n)
		}
	})
}

func TestCreate_RejectsConfusableNamesAndBadInput(t *testing.T) {
	r := newReplicas(t, 0)
	r.must(r.b.ReserveOperatorName(t.Context(), "Fairlead"))
	r.create("ann", viewer, 0)
	for _, tc := range []struct {
		name   string
		grants rbac.Grants
		want   errcode.Code
	}{
		{"fairlead", viewer, errcode.Exists},
		{"fairlead-2", viewer, errcode.Exists},
		{"ann", viewer, errcode.Conflict},
		{"Ann", viewer, errcode.Invalid},
		{"\u0430nn", viewer, errcode.Invalid},
		{"oidc:ann", viewer, errcode.Invalid},
		{"operator/root", viewer, errcode.Invalid},
		{"bob", nil, errcode.Invalid},
		{"bob", rbac.Grants{{Role: "owner"}}, errcode.Invalid},
	} {
		if err := r.add(tc.name, tc.grants); !errors.Is(err, tc.want) {
			t.Errorf("%+v: error %v", tc, err)
		}
	}
	for _, ttl := range []time.Duration{-1, maxTokenTTL + 1} {
		if _, err := r.a.CreateToken(t.Context(), "ann", "", ttl); !errors.Is(err, errcode.Invalid) {
			t.Errorf("lifetime %s: error %v", ttl, err)
		}
	}
	if all, err := resourcesOf[*pb.UserSpec](r.a).List(t.Context()); err != nil || len(all) != 1 {
		t.Errorf("users = %v, %v; want only ann", all, err)
	}
	if r.b.ReserveOperatorName(t.Context(), "ann") == nil {
		t.Error("an operator credential with a user's name is not reported")
	}
}

func TestEndedTokens_SurviveRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, path := newReplicas(t, 0), filepath.Join(t.TempDir(), "tokens")
		kept, revoked, removed := r.create("ann", viewer, 0), r.create("bob", viewer, 0), r.create("cy", viewer, 0)
		backup, err := records.List(t.Context(), r.a.store, KindAccount, "")
		r.must(err)
		run := func(during func()) {
			ended, err := r.a.OpenEndedTokens(path)
			r.must(err)
			r.must(ended.Sync(t.Context()))
			during()
			synctest.Wait()
			r.must(ended.Sync(t.Context()))
			synctest.Wait()
		}
		run(func() {
			r.must(r.a.RevokeToken(t.Context(), "bob", revoked.ID))
			r.must(remove[*pb.UserSpec](t.Context(), r.a, "cy"))
		})
		var tx records.Tx
		for _, u := range backup {
			records.Overwrite(&tx, KindAccount, u.Name, u)
		}
		r.must(tx.Commit(t.Context(), r.a.store))
		synctest.Wait()
		run(func() {})
		r.must(r.authenticate(r.b, kept.Secret.Reveal()))
		wantDenied(t, "revoked", r.authenticate(r.b, revoked.Secret.Reveal()), ReasonTokenRevoked)
		wantDenied(t, "removed", r.authenticate(r.b, removed.Secret.Reveal()), ReasonTokenRevoked)
	})
}

func TestAlerts_LastTokenExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		r := newReplicas(t, 0)
		r.create("ci", viewer, 30*day)
		r.create("rotated", viewer, 30*day)
		want := func(after time.Duration, users string) {
			t.Helper()
			time.Sleep(after)
			got := ""
			for _, a := range r.a.Alerts() {
				got += a.Details["user"]
			}
			if got != users {
				t.Errorf("alerts about %q, want %q", got, users)
			}
		}
		want(22*day, "")
		r.create("short", viewer, 3*day)
		_, err := r.a.CreateToken(t.Context(), "rotated", "", 0)
		r.must(err)
		want(2*day, "ci")
		want(7*day, "")
	})
}
