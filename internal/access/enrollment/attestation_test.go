package enrollment

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/attest"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

type fixture struct {
	*Attestor
	t       *testing.T
	now     time.Time
	reviews atomic.Int32
	clients byte

	bindings tabletest.Resources[*pb.BindingSpec]
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, now: time.Now()}
	ca := must(identity.OpenCA(t.TempDir(), identity.CAOptions{}))
	t.Cleanup(func() { ca.Close() })
	cluster := httptest.NewServer(http.HandlerFunc(f.reviewToken))
	t.Cleanup(cluster.Close)
	config := `{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}], "clusters": [{"name": "c", "cluster": {"server": "` + cluster.URL + `"}}]}`
	f.Attestor = NewAttestor(&Service{
		Store: tabletest.Open(t, memory.Open(memory.Options{})), CA: ca, Revocations: &identity.RevocationList{}, Log: slog.New(slog.DiscardHandler),
		Now:           func() time.Time { return f.now },
		Subscribed:    func(identity.Role, string) bool { return false },
		CheckAssigned: func(context.Context, string, string, string) error { return nil },
	}, func(_ context.Context, name string) (*pb.SourceSpec, error) {
		if name == "missing" {
			return nil, errcode.NotFound
		}
		return &pb.SourceSpec{Type: &pb.SourceSpec_Kubernetes{Kubernetes: &pb.KubernetesSource{Kubeconfig: config}}}, nil
	})
	f.bindings = tabletest.Register(&resource.Registry{DB: f.enrollment.Store}, KindBinding, f.Attestor)
	return f
}

// reviewToken is an API server. The token's signature selects its response.
func (f *fixture) reviewToken(w http.ResponseWriter, r *http.Request) {
	f.reviews.Add(1)
	var review struct{ Spec struct{ Token string } }
	_ = json.NewDecoder(r.Body).Decode(&review)
	claims := must(attest.ParseClaims(review.Spec.Token)).Kubernetes
	status := reviewStatus{Authenticated: true, Audiences: []string{attest.Audience}}
	status.User.Username = "system:serviceaccount:shop:" + claims.ServiceAccount.Name
	status.User.Extra = map[string][]string{
		"authentication.kubernetes.io/pod-name": {claims.Pod.Name}, "authentication.kubernetes.io/pod-uid": {"uid-" + claims.Pod.Name},
		"authentication.kubernetes.io/node-name": {"node-" + claims.Pod.Name[:1]},
	}
	switch strings.Split(review.Spec.Token, ".")[2] {
	case "forged":
		status.Authenticated = false
	case "no-audience":
		status.Audiences = nil
	case "other-user":
		status.User.Username = "mallory"
	case "no-pod":
		status.User.Extra = nil
	case "denied":
		w.WriteHeader(http.StatusForbidden)
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"status": status})
}

func (f *fixture) bind(name, spec string) string {
	m := &pb.BindingSpec{}
	if err := protojson.Unmarshal([]byte(spec), m); err != nil {
		f.t.Fatal(err)
	}
	result, err := f.bindings.Apply(f.t.Context(), name, m, resource.Options{})
	if err != nil {
		return resultOf(err)
	}
	return strings.ToLower(strings.TrimPrefix(result.GetAction().String(), "ACTION_"))
}

func kubernetesSpec(source, account, id string) string {
	return fmt.Sprintf(`{"kubernetes": {"source": %q, "namespace": "shop", "serviceAccount": %q}, %s}`, source, account, id)
}

func newCSR() []byte { return must(must(credential.NewKey()).NewCSR()) }

// podRequest parses "SOURCE ACCOUNT POD SIGNATURE [ROLE NAME]".
func podRequest(text string) *pb.AttestRequest {
	w := append(strings.Fields(text), "", "")
	claims := fmt.Appendf(nil, `{"kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": %q}, "pod": {"name": %q}}}`, w[1], w[2])
	proof := &pb.KubernetesProof{Source: w[0], Jwt: "header." + base64.RawURLEncoding.EncodeToString(claims) + "." + w[3]}
	return &pb.AttestRequest{Proof: &pb.AttestRequest_Kubernetes{Kubernetes: proof}, CsrPem: newCSR(), Role: w[4], Name: w[5]}
}

// attest sends req from a new address, and returns the certificate's peer and the result.
func (f *fixture) attest(req *pb.AttestRequest) (identity.Peer, string) {
	f.clients++
	resp, err := f.Attest(f.from(netip.AddrFrom4([4]byte{192, 0, 2, f.clients})), req)
	cert := resp.GetCertificatePem()
	if err != nil {
		return identity.Peer{}, resultOf(err)
	}
	p := must(identity.PeerOf(tls.ConnectionState{PeerCertificates: must(credential.ParseCerts(cert))}))
	return p, string(p.ID.Role) + "/" + p.ID.Name + " " + p.Attestation.Source + "/" + p.Attestation.Workload
}

func (f *fixture) want(request, want string) identity.Peer {
	f.t.Helper()
	p, got := f.attest(podRequest(request))
	if got != want {
		f.t.Errorf("%s: got %s, want %s", request, got, want)
	}
	return p
}

func (f *fixture) join(role identity.Role, name string) error {
	token, _, err := f.enrollment.CreateToken(f.t.Context(), role, "", 0)
	if err == nil {
		_, err = f.enrollment.Join(f.t.Context(), identity.JoinRequest{Token: token, Name: name, CSR: newCSR()})
	}
	return err
}

func TestSetBinding(t *testing.T) {
	f := newFixture(t)
	for _, step := range [][3]string{
		{"web", kubernetesSpec("prod", "web", `"service": "web"`), "created"},
		{"web", kubernetesSpec("prod", "web", `"service": "web"`), "unchanged"},
		{"other", kubernetesSpec("prod", "web", `"role": "relay"`), "exists"},
		{"web", kubernetesSpec("prod", "web-2", `"service": "web"`), "updated"},
		{"other", kubernetesSpec("prod", "web", `"role": "relay"`), "created"},
		{"x", kubernetesSpec("prod", "x", `"role": "operator"`), "invalid"},
		{"x", kubernetesSpec("prod", "x", `"role": "control"`), "invalid"},
		{"x", kubernetesSpec("prod", "x", `"role": "host"`), "invalid"},
		{"x", kubernetesSpec("prod", "*", `"role": "relay"`), "invalid"},
		{"x", `{"role": "relay"}`, "invalid"},
		{"x", `{"awsRole": "arn:aws:iam::123456789012:user/x", "role": "relay"}`, "invalid"},
		{"batch", `{"awsRole": "arn:aws:iam::123456789012:role/jobs/batch", "caller": "batch"}`, "created"},
		{"x", `{"awsRole": "arn:aws:iam::123456789012:role/batch", "role": "relay"}`, "exists"},
		{"typo", kubernetesSpec("missing", "web", `"service": "web"`), "created"},
	} {
		if got := f.bind(step[0], step[1]); got != step[2] {
			t.Errorf("%s %s: got %s, want %s", step[0], step[1], got, step[2])
		}
	}
	var got []string
	for _, b := range must(f.bindings.List(t.Context())) {
		got = append(got, fmt.Sprint(b.GetName(), " ", len(b.GetProblems())))
		if result := f.bind(b.GetName(), protojson.Format(b.GetBinding())); result != "unchanged" {
			t.Errorf("applying the listed spec of %s: %s", b.GetName(), result)
		}
	}
	if want := "batch 0, other 0, typo 1, web 0"; strings.Join(got, ", ") != want {
		t.Errorf("bindings and their problems: %v, want %s", got, want)
	}
	if err := f.join(identity.Caller, "batch"); !errors.Is(err, errcode.Exists) {
		t.Errorf("a join token claimed a bound caller: %v", err)
	}
}

func TestAttest_Kubernetes(t *testing.T) {
	f := newFixture(t)
	f.bind("web", kubernetesSpec("prod", "web", `"service": "web"`))
	f.want("prod other a valid", ReasonNotBound)
	f.want("staging web a valid", ReasonNotBound)
	if n := f.reviews.Load(); n != 0 {
		t.Errorf("unbound accounts caused %d TokenReviews", n)
	}
	for _, signature := range []string{"forged", "no-audience", "other-user", "no-pod"} {
		f.want("prod web a "+signature, ReasonProofRejected)
	}
	f.want("prod web a denied", "PermissionDenied")
	f.want("prod web a valid gateway a", ReasonWrongIdentity)
	p := f.want("prod web a valid", "service/web prod/uid-a")
	if left := time.Until(p.NotAfter); left > identity.AttestedLifetime {
		t.Errorf("the certificate is valid for %s", left)
	}
	if _, err := f.enrollment.Renew(identity.ContextWithPeer(t.Context(), p), newCSR(), ""); !errors.Is(err, errcode.Forbidden) {
		t.Errorf("Renew = %v, want Forbidden", err)
	}
}

func TestAttest_MembersKeepToTheirOwnNames(t *testing.T) {
	f := newFixture(t)
	f.bind("prod", kubernetesSpec("prod", "relay", `"role": "relay"`))
	f.bind("staging", kubernetesSpec("staging", "relay", `"role": "relay"`))
	if err := f.join(identity.Relay, "joined"); err != nil {
		t.Fatal(err)
	}
	relay := f.want("prod relay a valid relay a", "relay/a prod/uid-a")
	if _, err := f.enrollment.Renew(identity.ContextWithPeer(t.Context(), relay), newCSR(), ""); !errors.Is(err, errcode.Forbidden) {
		t.Errorf("Renew = %v, want Forbidden", err)
	}
	f.want("prod relay a valid relay a", "relay/a prod/uid-a")
	f.want("prod relay a valid", ReasonWrongIdentity)
	f.want("prod relay b valid relay c", ReasonWrongIdentity)
	f.want("prod relay joined valid relay joined", "exists")
	f.want("staging relay a valid relay a", "exists")
	f.want("staging relay a valid relay a.staging", "relay/a.staging staging/uid-a")
	if err := f.join(identity.Relay, "a"); !errors.Is(err, errcode.Exists) {
		t.Errorf("a join token claimed an attested name: %v", err)
	}
	must(f.enrollment.Revoke(t.Context(), "relay/b", ""))
	f.want("prod relay b valid relay b", "forbidden")
	f.want("prod relay b valid relay b.prod", "forbidden")

	f.now = f.now.Add(25 * time.Hour)
	f.want("prod relay a valid relay a", "relay/a prod/uid-a")
	if err := f.enrollment.ReleaseExpiredNames(t.Context()); err != nil {
		t.Fatal(err)
	}
	if issued, _, _ := f.enrollment.List(t.Context()); len(issued) != 2 || issued[0].Name != "a" || issued[1].Name != "joined" {
		t.Errorf("remaining names: %+v", issued)
	}
}

func TestAttest_AgentsOfOneNodeShareItsName(t *testing.T) {
	f := newFixture(t)
	f.bind("agent", kubernetesSpec("prod", "agent", `"role": "agent"`))
	f.bind("staging", kubernetesSpec("staging", "agent", `"role": "agent"`))
	f.bind("relay", kubernetesSpec("prod", "relay", `"role": "relay"`))
	f.want("prod agent a1 valid agent node-a", "agent/node-a prod/uid-a1")
	f.want("prod agent a2 valid agent node-a", "agent/node-a prod/uid-a2")
	f.want("prod agent b1 valid agent node-a", ReasonWrongIdentity)
	f.want("prod agent node-a valid agent node-a", "exists") // a pod of that name, on another node
	f.want("staging agent a1 valid agent node-a", "exists")
	f.want("prod relay a1 valid relay node-a", ReasonWrongIdentity)
	must(f.enrollment.Revoke(t.Context(), "agent/node-a", ""))
	f.want("prod agent a3 valid agent node-a.prod", "forbidden")
	f.want("prod agent a3 valid agent a3", "forbidden")
}

func TestAttest_HostHasOnlyTheBoundName(t *testing.T) {
	f := newFixture(t)
	if err := f.join(identity.Host, "machine"); err != nil {
		t.Fatal(err)
	}
	for _, step := range [][4]string{
		{"runtime", "prod", "host/", "invalid"},
		{"runtime", "prod", "host/*", "invalid"},
		{"runtime", "prod", "host/machine", "exists"},
		{"runtime", "prod", "host/pods", "created"},
		{"second", "staging", "host/pods", "exists"},
	} {
		if got := f.bind(step[0], kubernetesSpec(step[1], "runtime", `"role": "`+step[2]+`"`)); got != step[3] {
			t.Errorf("binding %v: got %s", step, got)
		}
	}
	if err := f.join(identity.Host, "pods"); !errors.Is(err, errcode.Exists) {
		t.Errorf("a join token claimed a bound host: %v", err)
	}
	f.want("prod runtime a valid host pods", "host/pods prod/uid-a")
	f.want("prod runtime b valid host pods", "host/pods prod/uid-b")
	for _, request := range []string{"", "host a", "host machine", "gateway pods"} {
		f.want("prod runtime a valid "+request, ReasonWrongIdentity)
	}

	f.bind("runtime", kubernetesSpec("staging", "runtime", `"role": "host/pods"`))
	f.want("prod runtime a valid host pods", ReasonNotBound)
	f.want("staging runtime a valid host pods", "host/pods staging/uid-a")
	must(f.enrollment.Revoke(t.Context(), "host/pods", ""))
	f.want("staging runtime a valid host pods", "forbidden")
}

func TestBinding_ChangeRevokesCertificates(t *testing.T) {
	f := newFixture(t)
	revoked := func(p identity.Peer) (revoked bool) {
		for _, id := range p.RevocableIDs() {
			revoked = revoked || f.enrollment.Revocations.Contains(id)
		}
		return revoked
	}
	f.bind("web", kubernetesSpec("prod", "web", `"service": "web"`))
	first := f.want("prod web a valid", "service/web prod/uid-a")
	f.bind("web", kubernetesSpec("prod", "web", `"caller": "web"`))
	second := f.want("prod web a valid", "caller/web prod/uid-a")
	if !revoked(first) || revoked(second) {
		t.Errorf("after an update, revoked = %v and %v", revoked(first), revoked(second))
	}
	if _, err := f.bindings.Delete(t.Context(), "web", resource.Options{}); err != nil || !revoked(second) {
		t.Errorf("Delete = %v, revoked = %v", err, revoked(second))
	}
	f.want("prod web a valid", ReasonNotBound)

	// A restored backup has the binding, and the replica's own list has its revocation.
	spec := kubernetesSpec("prod", "web", `"service": "web"`)
	f.bind("web", spec)
	_ = f.enrollment.Revocations.Add([]string{"binding/" + f.want("prod web a valid", "service/web prod/uid-a").Attestation.Binding})
	if err := f.enrollment.SyncRevocations(t.Context()); err != nil {
		t.Error(err)
	}
	f.want("prod web a valid", ReasonNotBound)
	f.bind("web", spec)
	f.want("prod web a valid", "service/web prod/uid-a")
}

// fakeSTS checks a signature by signing the headers that it lists again.
func fakeSTS(w http.ResponseWriter, r *http.Request) {
	body := must(io.ReadAll(r.Body))
	again := must(http.NewRequest(r.Method, "http://"+r.Host+r.URL.Path, strings.NewReader(string(body))))
	for _, name := range []string{"Content-Type", attest.AudienceHeader} {
		if strings.Contains(r.Header.Get("Authorization"), strings.ToLower(name)) {
			again.Header.Set(name, r.Header.Get(name))
		}
	}
	if sign(again, body, must(time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date")))).GetAuthorization() != r.Header.Get("Authorization") {
		http.Error(w, "<ErrorResponse><Error><Code>SignatureDoesNotMatch</Code></Error></ErrorResponse>", http.StatusForbidden)
		return
	}
	fmt.Fprint(w, "<R><GetCallerIdentityResult><Arn>arn:aws:sts::123456789012:assumed-role/web/task-1</Arn></GetCallerIdentityResult></R>")
}

func sign(r *http.Request, body []byte, at time.Time) *pb.AWSProof {
	creds := aws.Credentials{AccessKeyID: "KEY", SecretAccessKey: "secret"}
	_ = v4.NewSigner().SignHTTP(r.Context(), creds, r, fmt.Sprintf("%x", sha256.Sum256(body)), "sts", "us-east-1", at)
	return &pb.AWSProof{Authorization: r.Header.Get("Authorization"), Date: r.Header.Get("X-Amz-Date")}
}

func TestAttest_AWSProofCannotBeReplayed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(fakeSTS))
	defer server.Close()
	for name, value := range map[string]string{
		"ENDPOINT_URL_STS": server.URL, "ACCESS_KEY_ID": "KEY", "SECRET_ACCESS_KEY": "secret", "SESSION_TOKEN": "", "REGION": "us-east-1",
		"PROFILE": "", "CONFIG_FILE": os.DevNull, "SHARED_CREDENTIALS_FILE": os.DevNull, "EC2_METADATA_DISABLED": "true",
	} {
		t.Setenv("AWS_"+name, value)
	}
	f, other, csr := newFixture(t), newFixture(t), newCSR()
	for _, f := range []*fixture{f, other} {
		f.bind("web", `{"awsRole": "arn:aws:iam::123456789012:role/shop/web", "service": "web"}`)
	}
	params := must(f.GetSTSParameters(f.from(netip.IPv6Loopback()), nil))
	proof := must(attest.SignSTSRequest(t.Context(), params, csr))
	plain := must(attest.NewSTSRequest(t.Context(), params, csr))
	plain.Header.Del(attest.AudienceHeader)
	for name, tc := range map[string]struct {
		cluster *fixture
		proof   *pb.AWSProof
		csr     []byte
		want    string
	}{
		"valid":           {f, proof, csr, "service/web /task-1"},
		"another key":     {f, proof, newCSR(), ReasonProofRejected},
		"another cluster": {other, proof, csr, ReasonProofRejected},
		"no audience":     {f, sign(plain, must(io.ReadAll(plain.Body)), time.Now()), csr, ReasonProofRejected},
	} {
		if _, got := tc.cluster.attest(&pb.AttestRequest{Proof: &pb.AttestRequest_Aws{Aws: tc.proof}, CsrPem: tc.csr}); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestLimiter_OneClientCannotExhaustAVerifier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter()
		reviews := 0
		for range 60_000 {
			time.Sleep(time.Millisecond)
			if flooder := netip.MustParseAddr("2001:db8::1"); l.clients.Allow(flooder) && l.allowVerifier("prod") {
				reviews++
				l.clients.Penalize(flooder)
			}
		}
		if reviews > 70 || l.clients.Allow(netip.MustParseAddr("2001:db8::2")) {
			t.Errorf("one subnet caused %d reviews in a minute, or is not limited", reviews)
		}
		allowed := 0
		for i := range 1000 {
			if l.clients.Allow(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})) && l.allowVerifier("prod") {
				allowed++
			}
		}
		if allowed < verifierBurst-1 || allowed > verifierBurst {
			t.Errorf("%d other clients were allowed at once, want %d", allowed, verifierBurst)
		}
	})
}

// from returns the context of an anonymous call from an address.
func (f *fixture) from(address netip.Addr) context.Context {
	return identity.ContextWithPeer(f.t.Context(), identity.Peer{Address: netip.AddrPortFrom(address, 1).String()})
}
