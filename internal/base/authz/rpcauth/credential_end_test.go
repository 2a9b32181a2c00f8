package rpcauth

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestWithGracePeriod(t *testing.T) {
	for cause, want := range map[error]time.Duration{context.Canceled: 0, errcode.Unauthenticated: gracePeriod} {
		synctest.Test(t, func(t *testing.T) {
			ctx, end := context.WithCancelCause(t.Context())
			delayed, cancel := WithGracePeriod(ctx)
			defer cancel()
			start := time.Now()
			end(cause)
			if <-delayed.Done(); time.Since(start) != want {
				t.Errorf("%v: canceled after %s, want %s", cause, time.Since(start), want)
			}
		})
	}
}

func TestGuard_RevocationInterruptsStalledUpload(t *testing.T) {
	var revoke context.CancelCauseFunc
	guard := Guard{Socket: SocketControl, Authenticate: func(ctx context.Context, _ string) (context.Context, identity.Peer, error) {
		ctx, revoke = context.WithCancelCause(ctx)
		return ctx, identity.Peer{ID: identity.ID{Role: identity.User, Name: "ann"}, User: &identity.UserInfo{}}, nil
	}}
	result := make(chan error, 1)
	server := httptest.NewTLSServer(guard.HTTP(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		revoke(errcode.Unauthenticated)
		_, err := io.ReadAll(r.Body)
		result <- err
	})))
	defer server.Close()
	body, stalled := io.Pipe()
	defer stalled.Close()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/fairlead.v1.ServiceAPIService/UploadArtifact", body)
	req.Header.Set("Authorization", "Bearer x")
	go func() {
		if resp, err := server.Client().Do(req); err == nil {
			resp.Body.Close()
		}
	}()
	if err := <-result; err == nil {
		t.Error("the upload was not interrupted")
	}
}

func TestGuard_ReportsOwnerOfRejectedToken(t *testing.T) {
	var denied identity.Peer
	guard := Guard{
		Socket: SocketControl, OnDenied: func(p identity.Peer, _ string, _ error) { denied = p },
		Authenticate: func(context.Context, string) (context.Context, identity.Peer, error) {
			return nil, identity.Peer{ID: identity.ID{Role: identity.User, Name: "ann"}}, errcode.Unauthenticated
		},
	}
	r := httptest.NewRequest(http.MethodPost, "https://control/fairlead.v1.ServiceAPIService/Deploy", nil)
	r.Header.Set("Authorization", "Bearer x")
	guard.HTTP(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the call was served") })).ServeHTTP(httptest.NewRecorder(), r)
	if denied.ID.Name != "ann" || denied.Address != r.RemoteAddr {
		t.Errorf("denied peer = %+v, want ann and the client's address", denied)
	}
}
