package rpcauth

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestOnBehalfOf_EndsWithTheCredential(t *testing.T) {
	now, validToken := time.Now(), "secret"
	user := identity.Peer{ID: identity.ID{Role: identity.User, Name: "guest"}, User: &identity.UserInfo{}}
	guard := Guard{Socket: SocketControl, Revoked: &identity.RevocationList{}, Now: func() time.Time { return now }}
	guard.Authenticate = func(ctx context.Context, token string) (context.Context, identity.Peer, error) {
		if token != validToken {
			return nil, identity.Peer{}, errcode.Unauthenticated
		}
		return ctx, user, nil
	}
	operator := func(name string) identity.Peer {
		return identity.Peer{ID: identity.ID{Role: identity.Operator, Name: name}, NotAfter: now.Add(time.Hour)}
	}
	check := func(p identity.Peer, end func()) {
		var served []string
		h := guard.OnBehalfOf(p, http.Header{"Authorization": {"Bearer secret"}}, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			served = append(served, identity.PeerFromContext(r.Context()).ID.Name)
		}))
		for range 2 {
			h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/"+operatorAPI, nil))
			end()
		}
		if len(served) != 1 || served[0] != p.ID.Name {
			t.Errorf("served as %v, want only the first call, as %s", served, p.ID.Name)
		}
	}
	check(user, func() { validToken = "another" })
	check(operator("expires"), func() { now = now.Add(2 * time.Hour) })
	check(operator("revoked"), func() {
		if err := guard.Revoked.Add([]string{"operator/revoked"}); err != nil {
			t.Fatal(err)
		}
	})
}
