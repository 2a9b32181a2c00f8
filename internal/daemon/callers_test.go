package daemon

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// issueCaller issues a caller identity through the CLI and returns its directory.
func issueCaller(t *testing.T, data, name string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	if code, _, errs := fairlead(t, data, "identity", "caller", name, "--out", dir); code != 0 {
		t.Fatalf("exit %d: %s", code, errs)
	}
	return dir
}

func TestIdentityRenew_KeepsKey(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	dir := issueCaller(t, data, "batch")
	key, before := readFile(t, dir, "key.pem"), readFile(t, dir, "cert.pem")
	code, out, errs := fairlead(t, t.TempDir(), "--api", api, "identity", "renew", dir)
	if code != 0 || !strings.Contains(out, "spiffe://fairlead/caller/batch") {
		t.Fatalf("exit %d: %s%s", code, out, errs)
	}
	if readFile(t, dir, "cert.pem") == before || readFile(t, dir, "key.pem") != key {
		t.Error("renewal must replace the certificate and keep the key")
	}
}

func readFile(t *testing.T, parts ...string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(parts...))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestRegister_DeniedForOtherService(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	_, api := startControl(t, data, anyPort)
	f, err := credential.Open(issueCaller(t, data, "batch"))
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: f.TLS("control")}
	t.Cleanup(transport.CloseIdleConnections)
	connectClient := fairleadv1connect.NewRegistryServiceClient(&http.Client{Transport: transport}, "https://"+api)
	conn, err := grpc.NewClient(api, grpc.WithTransportCredentials(credentials.NewTLS(f.TLS())))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	grpcClient := fairleadv1.NewRegistryServiceClient(conn)
	for protocol, register := range map[string]func(*fairleadv1.RegisterRequest) (*fairleadv1.RegisterResponse, error){
		"connect": func(m *fairleadv1.RegisterRequest) (*fairleadv1.RegisterResponse, error) {
			resp, err := connectClient.Register(t.Context(), m)
			if err != nil {
				return nil, errcode.FromConnect(err)
			}
			return resp, nil
		},
		"gRPC": func(m *fairleadv1.RegisterRequest) (*fairleadv1.RegisterResponse, error) {
			resp, err := grpcClient.Register(t.Context(), m)
			return resp, errcode.FromGRPC(err)
		},
	} {
		resp, err := registerWithRetry(t, register, "batch")
		if err != nil || resp.GetChallenge() == "" {
			t.Errorf("%s: Register for the caller's service = %v, %v; want a challenge", protocol, resp, err)
		}
		if _, err := registerWithRetry(t, register, "payments"); !errors.Is(err, errcode.Forbidden) || !strings.Contains(err.Error(), "may register instances of service batch only") {
			t.Errorf("%s: Register for another service = %v, want Forbidden", protocol, err)
		}
	}
}

// registerWithRetry retries register until discovery has started.
func registerWithRetry(t *testing.T, register func(*fairleadv1.RegisterRequest) (*fairleadv1.RegisterResponse, error), service string) (resp *fairleadv1.RegisterResponse, err error) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); {
		if resp, err = register(&fairleadv1.RegisterRequest{Service: service, Address: "127.0.0.1:9"}); !errors.Is(err, errcode.Unavailable) {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	return resp, err
}
