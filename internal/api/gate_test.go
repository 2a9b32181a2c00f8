package api

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestGate_DeniesBeforeReadingTheRequest(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	const deploy, createToken = fairleadv1connect.ServiceAPIServiceDeployProcedure, fairleadv1connect.AdminAPIServiceCreateTokenProcedure
	id := func(role identity.Role) identity.ID { return identity.ID{Role: role, Name: "x"} }
	user := func(g rbac.Grant) *identity.UserInfo { return &identity.UserInfo{Grants: rbac.Grants{g}} }
	for name, tc := range map[string]struct {
		peer identity.Peer
		path string
	}{
		"no principal":         {identity.Peer{}, deploy},
		"user without a token": {identity.Peer{ID: id(identity.User)}, deploy},
		"replica":              {identity.Peer{ID: id(identity.Control)}, deploy},
		"host":                 {identity.Peer{ID: id(identity.Host)}, fairleadv1connect.ServiceAPIServiceStreamLogsProcedure},
		"expired operator":     {identity.Peer{ID: id(identity.Operator), Expired: true}, deploy},
		"unknown role":         {identity.Peer{ID: id("root")}, deploy},
		"viewer":               {identity.Peer{ID: id(identity.User), User: user(rbac.Grant{Role: rbac.Viewer})}, deploy},
		"deployer":             {identity.Peer{ID: id(identity.User), User: user(payDeployer)}, createToken},
		"admin, but no rule":   {identity.Peer{ID: id(identity.User), User: user(rbac.Grant{Role: rbac.Admin})}, fairleadv1connect.IdentityServiceIssueServiceProcedure},
	} {
		body := strings.NewReader("{}")
		req := httptest.NewRequestWithContext(identity.ContextWithPeer(w.ctx, tc.peer), http.MethodPost, tc.path, body)
		req.Header.Set("Content-Type", "application/json")
		if name == "host" {
			req.Header.Set("Content-Type", "application/connect+json")
		}
		resp := httptest.NewRecorder()
		w.ServeHTTP(resp, req)
		if !strings.Contains(resp.Body.String(), "permission_denied") || body.Len() == 0 {
			t.Errorf("%s: %d bytes unread, response %s", name, body.Len(), resp.Body)
		}
	}
}

func TestGate_LimitsElementsBeforeDecoding(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for contentType, body := range map[string]string{
		"application/json":  `{"hostNames": [""` + strings.Repeat(`,""`, 30_000) + `]}`,
		"application/proto": repeatedField(t, 30_000),
	} {
		req, _ := http.NewRequestWithContext(w.ctx, http.MethodPost, w.url+fairleadv1connect.ServiceAPIServiceDeployProcedure, strings.NewReader(body))
		req.Header.Set("Content-Type", contentType)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(resp.Body)
		if _ = resp.Body.Close(); !strings.Contains(string(text), "more than 20000 elements") {
			t.Errorf("%s: %.300s", contentType, text)
		}
	}
}

// repeatedField returns an encoded deploy request whose template has n empty secrets.
func repeatedField(t *testing.T, n int) string {
	template := &fairleadv1.Template{}
	for range n {
		template.Secrets = append(template.Secrets, &fairleadv1.SecretRef{})
	}
	data, err := proto.Marshal(&fairleadv1.DeployRequest{Template: template})
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestGate_LimitsAnonymousCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGate(Auditor{})
		// join returns how many of n calls from an address are admitted, if each ends with result.
		join := func(address string, n int, result error) (admitted int) {
			ctx := identity.ContextWithPeer(t.Context(), identity.Peer{Address: address})
			for range n {
				_, err := g.admit(ctx, connect.Spec{Procedure: fairleadv1connect.IdentityServiceJoinProcedure}, connect.Peer{}, nil)
				if err == nil {
					admitted++
					_, _ = g.penalizeRejections(func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) { return nil, result })(ctx, nil)
				} else if !errcode.HasReason(errcode.FromConnect(err), errcode.ReasonRateLimited) {
					t.Fatal(err)
				}
			}
			return admitted
		}
		if n := join("192.0.2.1:1", 1000, errcode.ToConnect(errcode.Unauthenticated)); n != 100 {
			t.Errorf("%d guesses were admitted, want 100", n)
		}
		if n := join("192.0.2.2:1", 2000, nil); n != 2000 {
			t.Errorf("%d of 2000 hosts behind another address could join at once", n)
		}
		time.Sleep(time.Second)
		if n := join("192.0.2.1:2", 1000, nil); n != anonymousRate {
			t.Errorf("%d calls were admitted a second after the guesses", n)
		}
	})
}

// Compressing each message made the export of a volume ten times as slow as tar.
func TestGate_DoesNotCompressStreams(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
	text := strings.Repeat("x", 100_000)
	w.lines = []workload.LogLine{{Text: text}}
	const message = `{"service":"hello"}`
	req, _ := http.NewRequestWithContext(w.ctx, http.MethodPost, w.url+fairleadv1connect.ServiceAPIServiceStreamLogsProcedure,
		strings.NewReader(string([]byte{0, 0, 0, 0, byte(len(message))})+message))
	req.Header = http.Header{"Content-Type": {"application/connect+json"}, "Connect-Accept-Encoding": {"gzip"}}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(body), text) {
		t.Errorf("response = %.200q, %v; want the line as it is", body, err)
	}
}
