package cli

import (
	"cmp"
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/access/carotation"
	"github.com/fairlead-platform/fairlead/internal/api"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// loginFixture serves a fakeServer's API over TLS, to a CLI with its own home directory.
type loginFixture struct {
	*fakeServer
	t       *testing.T
	handler http.Handler
	home    string
	token   string // of the viewer "bob"
}

func newLoginFixture(t *testing.T) *loginFixture {
	f := &loginFixture{fakeServer: startFakeServer(t), t: t, home: t.TempDir()}
	a := api.New(f.config)
	var running sync.WaitGroup
	running.Go(func() { a.Users.Authenticator.Run(t.Context()) })
	t.Cleanup(running.Wait)
	f.handler = rpcauth.Guard{Socket: rpcauth.SocketControl, Authenticate: a.Users.Authenticator.Authenticate}.HTTP(a.Handler(&carotation.Manager{CA: f.ca}))
	f.token = strings.TrimSpace(f.expect("FAIRLEAD_DATA="+f.data+" auth add-user bob --role viewer -q", ExitOK, "flu1."))
	return f
}

// expect runs a command line that may begin with variables. Its standard input is the token.
func (f *loginFixture) expect(line string, wantCode int, want string) string {
	f.t.Helper()
	vars, args := map[string]string{"HOME": f.home}, strings.Fields(line)
	for ; strings.Contains(args[0], "="); args = args[1:] {
		name, value, _ := strings.Cut(args[0], "=")
		vars[name] = value
	}
	for _, flag := range []string{"api", "data"} { // the parser reads these from the real environment
		f.t.Setenv("FAIRLEAD_"+strings.ToUpper(flag), vars["FAIRLEAD_"+strings.ToUpper(flag)])
	}
	var out strings.Builder
	code := Run(f.t.Context(), Env{Args: args, Stdin: strings.NewReader(f.token + "\n"), Stdout: &out, Stderr: &out, Getenv: func(name string) string { return vars[name] }})
	if code != wantCode || !strings.Contains(out.String(), want) {
		f.t.Errorf("%s: exit code %d, want %d and %q:\n%s", line, code, wantCode, want, &out)
	}
	return out.String()
}

func (f *loginFixture) certificate(ca *identity.CA, role identity.Role, opts ...identity.SignOption) tls.Certificate {
	f.t.Helper()
	keys, err := identity.OpenKeystore(f.t.TempDir())
	if err == nil {
		err = ca.Issue(keys, identity.ID{TrustDomain: ca.TrustDomain(), Role: role, Name: "control"}, opts...)
	}
	current, currentErr := keys.Current()
	if err = cmp.Or(err, currentErr); err != nil {
		f.t.Fatal(err)
	}
	return current.TLS
}

// serve returns the URL of a server that presents whichever certificate cert points to.
func (f *loginFixture) serve(handler http.Handler, cert *atomic.Pointer[tls.Certificate]) string {
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.Listener = tls.NewListener(server.Listener, &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert.Load(), nil }})
	server.Start()
	f.t.Cleanup(server.Close)
	return "https://" + server.Listener.Addr().String()
}

func fixed(cert tls.Certificate) *atomic.Pointer[tls.Certificate] {
	var p atomic.Pointer[tls.Certificate]
	p.Store(&cert)
	return &p
}

func TestLogin_SelectsClusterAndCredential(t *testing.T) {
	f := newLoginFixture(t)
	url := f.serve(f.handler, fixed(f.certificate(f.ca, identity.Control)))
	ci := strings.TrimSpace(f.expect("--data "+f.data+" auth add-user ci --role deployer --ttl 90d -q", ExitOK, ""))
	expand := strings.NewReplacer("$URL", url, "$DATA", f.data, "$CI", ci, "$BOB", f.token).Replace
	for _, step := range []struct {
		line string
		code int
		want string
	}{
		{"FAIRLEAD_API=$URL FAIRLEAD_TOKEN=$CI HOME= auth whoami", ExitOK, "deployer"},
		{"FAIRLEAD_API=$URL FAIRLEAD_TOKEN=flu1.x auth whoami", ExitInvalid, "FAIRLEAD_TOKEN"},
		{"FAIRLEAD_TOKEN=$CI --api $DATA/api.sock auth whoami", ExitInvalid, "socket"},
		{"auth login http://127.0.0.1:1 --token-stdin", ExitInvalid, "https://"},
		{"auth login $URL --token-stdin --name local", ExitInvalid, "context name"},
		{"auth login $URL --token-stdin --name prod", ExitOK, "as bob (viewer)"},
		{"auth whoami", ExitOK, "context prod"},
		{"get users", ExitInvalid, "users.manage"},
		{"FAIRLEAD_TOKEN=$CI auth whoami", ExitOK, "deployer"},
		{"FAIRLEAD_DATA=$DATA auth whoami", ExitOK, "local socket"},
		{"--api $DATA/api.sock auth whoami", ExitOK, "local socket"},
		{"FAIRLEAD_API=127.0.0.1:1 FAIRLEAD_DATA=$DATA FAIRLEAD_TOKEN=$CI --context prod auth whoami", ExitOK, "viewer"},
		{"--context local --data $DATA auth whoami", ExitOK, "local socket"},
		{"--context nope auth whoami", ExitInvalid, "not found"},
		{"auth context use nope", ExitInvalid, "not found"},
		{"auth context use local", ExitOK, ""},
		{"auth context list", ExitOK, "prod   no"},
		{"FAIRLEAD_DATA=$DATA auth context use prod", ExitFailed, "FAIRLEAD_DATA is set"},
		{"auth logout", ExitOK, "not revoked"},
		{"auth whoami", ExitInvalid, "logged out"},
		{"auth login --token-stdin", ExitOK, "context is prod"},
		{"auth logout --revoke", ExitOK, ""},
		{"auth login --token-stdin", ExitInvalid, "revoked"},
		{"auth context delete prod", ExitOK, "context is local"},

		{"--data $DATA set user/ci grants+={\"role\":viewer,\"owners\":['a,b']}", ExitOK, "user/ci updated"},
		{"--data $DATA get users", ExitOK, "deployer; viewer for owner a,b"},
		{"--data $DATA auth add-user x --role viewer --ttl 0", ExitInvalid, "positive"},
		{"--data $DATA auth token revoke ci $CI", ExitOK, ""},
		{"--data $DATA auth token list ci", ExitOK, "revoked"},
		{"--data $DATA delete user/ci", ExitOK, ""},
		{"--data $DATA auth token create ci", ExitInvalid, "not found"},
	} {
		f.expect(expand(step.line), step.code, step.want)
	}
	if info, err := os.Stat(filepath.Join(f.home, ".config/fairlead/config.json")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("configuration file: %v, error %v; want mode 0600", info, err)
	}
}

func TestToken_IsSentOnlyToVerifiedServer(t *testing.T) {
	f := newLoginFixture(t)
	otherCA, err := identity.OpenCA(t.TempDir(), identity.CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer otherCA.Close()
	caFile := filepath.Join(f.home, "ca.crt")
	if err := os.WriteFile(caFile, f.ca.Bundle(), 0o600); err != nil {
		t.Fatal(err)
	}
	control := f.certificate(f.ca, identity.Control)
	withOurRoot := f.certificate(otherCA, identity.Control)
	withOurRoot.Certificate = append(withOurRoot.Certificate, control.Certificate[1:]...)
	proxy := func(name string) (tls.Certificate, string) {
		certFile, keyFile := tlstest.Files(t, time.Hour, name)
		cert, err := tls.LoadX509KeyPair(certFile, keyFile)
		if err != nil {
			t.Fatal(err)
		}
		return cert, certFile
	}
	ourProxy, ourProxyCA := proxy("localhost")
	otherProxy, otherProxyCA := proxy("example.com")
	trap := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("an unverified server received %s", r.URL) })
	byName := func(url string) string { return strings.Replace(url, "127.0.0.1", "localhost", 1) }

	for _, tc := range []struct {
		cert   tls.Certificate
		caFile string
	}{
		{f.certificate(otherCA, identity.Control), ""},
		{withOurRoot, ""},
		{f.certificate(f.ca, identity.Host), ""},
		{f.certificate(f.ca, identity.Relay, identity.WithAltNames("localhost")), caFile},
		{ourProxy, ""},
		{otherProxy, otherProxyCA},
	} {
		url := byName(f.serve(trap, fixed(tc.cert)))
		f.expect("FAIRLEAD_CA_FILE="+tc.caFile+" FAIRLEAD_TOKEN="+f.token+" --api "+url+" auth whoami", ExitUnreachable, "cannot verify")
		f.expect("FAIRLEAD_CA_FILE="+tc.caFile+" auth login "+url, ExitUnreachable, "cannot verify")
	}

	plain := httptest.NewServer(trap)
	defer plain.Close()
	redirect := f.serve(http.RedirectHandler(plain.URL, http.StatusTemporaryRedirect), fixed(control))
	f.expect("auth login --token-stdin "+redirect, ExitUnreachable, "")

	f.expect("auth login --token-stdin --ca-file "+ourProxyCA+" "+byName(f.serve(f.handler, fixed(ourProxy))), ExitOK, "")
	f.expect("auth whoami", ExitOK, "bob")
}

func TestLogin_SurvivesCARotation(t *testing.T) {
	f := newLoginFixture(t)
	retired := f.certificate(f.ca, identity.Control)
	cert := fixed(retired)
	url := f.serve(f.handler, cert)
	f.expect("auth login --token-stdin --name idle "+url, ExitOK, "")
	f.expect("auth login --token-stdin --name active "+url, ExitOK, "")
	for range 6 { // two rotations
		next, err := f.ca.NextRoots(f.ca.Roots())
		if err != nil || f.ca.Adopt(next) != nil {
			t.Fatalf("cannot rotate the CA: %v", err)
		}
		cert.Store(new(f.certificate(f.ca, identity.Control)))
		f.expect("auth whoami", ExitOK, "bob")
		f.expect("FAIRLEAD_TOKEN="+f.token+" --api "+url+" auth whoami", ExitOK, "bob")
	}
	f.expect("--context idle auth whoami", ExitOK, "bob")
	cert.Store(&retired)
	f.expect("auth whoami", ExitUnreachable, "cannot verify")
	f.expect("--context idle auth whoami", ExitUnreachable, "cannot verify")
}
