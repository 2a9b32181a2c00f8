package https

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caddyserver/certmagic"
	rfc8555 "github.com/mholt/acmez/v3/acme"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

const lifetime = 9 * time.Hour

// cluster is a control plane without a network, and a simulated CA.
type cluster struct {
	grpc.ClientConnInterface
	t      *testing.T
	host   string // unique, because certmagic remembers failed renewals by name for the whole process
	server atomic.Pointer[enrollment.ACMEStore]
	down   atomic.Bool
	ca     fakeCA
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, host: strings.ToLower(rand.Text()) + ".example.com"}
	c.replaceStore()
	return c
}

func (c *cluster) replaceStore() {
	st := memory.Open(memory.Options{})
	c.server.Store(enrollment.NewACMEStore(st, &keyring.Keyring{Path: filepath.Join(c.t.TempDir(), "key"), Store: st}))
}

func (c *cluster) Invoke(ctx context.Context, method string, req, resp any, _ ...grpc.CallOption) error {
	if c.down.Load() {
		return errors.New("the control plane is down")
	}
	methods := pb.ACMEStorageService_ServiceDesc.Methods
	i := slices.IndexFunc(methods, func(m grpc.MethodDesc) bool { return m.MethodName == path.Base(method) })
	out, err := methods[i].Handler(c.server.Load(), ctx, func(m any) error {
		proto.Merge(m.(proto.Message), req.(proto.Message))
		return nil
	}, nil)
	if err == nil {
		proto.Merge(resp.(proto.Message), out.(proto.Message))
	}
	return err
}

// fakeCA limits failed validations as Let's Encrypt documents: five at once, and then one every 12 minutes.
type fakeCA struct {
	orders, early atomic.Int32 // early counts the orders before a time that it has named
	refusing      atomic.Bool

	mu                   sync.Mutex
	refilled, retryAfter time.Time // refilled is when all five failures are available again
	revokedBefore        time.Time // it advises renewing older certificates at once
}

func (*fakeCA) IssuerKey() string { return "fake" }

func (ca *fakeCA) Issue(ctx context.Context, csr *x509.CertificateRequest) (*certmagic.IssuedCertificate, error) {
	ca.orders.Add(1)
	if err := ca.validate(); err != nil {
		return nil, err
	}
	if !retry.Sleep(ctx, time.Minute) { // longer than a lease
		return nil, ctx.Err()
	}
	_, key, _ := ed25519.GenerateKey(nil)
	leaf := &x509.Certificate{DNSNames: csr.DNSNames, NotBefore: time.Now(), NotAfter: time.Now().Add(lifetime)}
	der, err := x509.CreateCertificate(rand.Reader, leaf, leaf, csr.PublicKey, key)
	return &certmagic.IssuedCertificate{
		Certificate: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		Metadata:    rfc8555.Certificate{RenewalInfo: new(ca.advise(leaf))},
	}, err
}

func (ca *fakeCA) validate() error {
	const burst, refill = 5, 12 * time.Minute
	ca.mu.Lock()
	defer ca.mu.Unlock()
	now := time.Now()
	if now.Before(ca.retryAfter) {
		ca.early.Add(1)
	}
	if available := ca.refilled.Add(-(burst - 1) * refill); now.Before(available) {
		ca.retryAfter = available.Truncate(time.Second)
		return rfc8555.Problem{
			Type: rfc8555.ProblemTypeRateLimited, Status: http.StatusTooManyRequests,
			Detail: "too many failed authorizations, retry after " + available.UTC().Format(time.DateTime) + " UTC: see the documentation",
		}
	}
	if !ca.refusing.Load() {
		return nil
	}
	if ca.refilled.Before(now) {
		ca.refilled = now
	}
	ca.refilled = ca.refilled.Add(2 * refill) // an order tries two kinds of challenge
	return rfc8555.Problem{Type: rfc8555.ProblemTypeDNS, Detail: "no such name"}
}

func (ca *fakeCA) GetRenewalInfo(_ context.Context, cert certmagic.Certificate) (rfc8555.RenewalInfo, error) {
	return ca.advise(cert.Leaf), nil
}

func (ca *fakeCA) advise(leaf *x509.Certificate) rfc8555.RenewalInfo {
	ca.mu.Lock()
	defer ca.mu.Unlock()
	advice := rfc8555.RenewalInfo{SelectedTime: leaf.NotAfter.Add(-lifetime / 4), RetryAfter: new(time.Now().Add(time.Hour))}
	if leaf.NotBefore.Before(ca.revokedBefore) {
		advice.SelectedTime = leaf.NotBefore
	}
	advice.SuggestedWindow.Start, advice.SuggestedWindow.End = advice.SelectedTime, advice.SelectedTime.Add(time.Minute)
	return advice
}

// blockedCA is the CA as a gateway behind a firewall sees it.
type blockedCA struct{ *fakeCA }

func (blockedCA) Issue(context.Context, *x509.CertificateRequest) (*certmagic.IssuedCertificate, error) {
	return nil, errors.New("no route to the CA")
}

// gateway starts a site that caches in dir.
func (c *cluster) gateway(dir string) *site { return c.gatewayWith(dir, &c.ca) }

func (c *cluster) gatewayWith(dir string, ca certmagic.Issuer) *site {
	s := newSite(&siteEnv{storage: NewACMEStorage(c), disk: diskCache(dir), starts: newPacer(), log: slog.New(slog.DiscardHandler)}, c.host, ca)
	ctx, cancel := context.WithCancel(c.t.Context())
	s.cancel = cancel
	var running sync.WaitGroup
	running.Go(func() { s.run(ctx) })
	c.t.Cleanup(running.Wait)
	return s
}

// want checks the number of orders after a delay, and that the gateways have the same certificate.
func (c *cluster) want(delay time.Duration, orders int32, failing bool, gateways ...*site) {
	c.t.Helper()
	time.Sleep(delay)
	if got := c.ca.orders.Load(); got != orders {
		c.t.Fatalf("%d orders, want %d", got, orders)
	}
	for i, g := range gateways {
		s := g.copies.state.Load()
		if s.Certificate == nil || !s.Certificate.Leaf.Equal(gateways[0].copies.state.Load().Certificate.Leaf) {
			c.t.Fatalf("gateway %d does not have the shared certificate: %v", i, s.Err)
		}
		if (s.Err != nil) != failing {
			c.t.Fatalf("gateway %d: error %v, want failing = %t", i, s.Err, failing)
		}
	}
}

// wantFewFailures checks that a CA that refuses for two days sees one gateway's retries, and none that are early.
func (c *cluster) wantFewFailures() {
	c.t.Helper()
	before := c.ca.orders.Load()
	time.Sleep(24*time.Hour + 35*time.Minute) // not the instant of a retry
	first := c.ca.orders.Load() - before
	time.Sleep(24 * time.Hour)
	second := c.ca.orders.Load() - before - first
	c.t.Logf("%d orders on the first day, and %d on the second", first, second)
	if early := c.ca.early.Load(); first < 10 || first > 26 || second < 3 || second > 4 || early > 0 {
		c.t.Fatalf("%d and then %d orders a day, %d of them early; want 10 to 26, then 3 or 4, and none early", first, second, early)
	}
}

const settle = 3 * time.Minute

func TestSite(t *testing.T) {
	for name, test := range map[string]func(*testing.T, *cluster){
		"gateways share each order": func(t *testing.T, c *cluster) {
			a, b := c.gateway(t.TempDir()), c.gateway(t.TempDir())
			c.want(settle, 1, false, a, b)
			c.want(5*time.Hour, 1, false, a, b)
			c.want(2*time.Hour, 2, false, a, b)
		},
		"restart and renewal during an outage": func(t *testing.T, c *cluster) {
			dir, copied := t.TempDir(), t.TempDir()
			a := c.gateway(dir)
			c.want(settle, 1, false, a)
			c.down.Store(true)
			a.cancel()
			must(t, os.CopyFS(copied, os.DirFS(dir)))
			restarted := c.gateway(copied)
			c.want(0, 1, false, a, restarted)
			c.want(7*time.Hour, 1, true, restarted)
			c.down.Store(false)
			c.want(settle, 2, false, restarted)
		},
		"outage before the first order": func(t *testing.T, c *cluster) {
			c.down.Store(true)
			a := c.gateway(t.TempDir())
			time.Sleep(24 * time.Hour)
			if a.copies.state.Load().Err == nil {
				t.Error("the outage is not reported")
			}
			c.down.Store(false)
			c.want(settle, 1, false, a)
		},
		"outage during an order": func(t *testing.T, c *cluster) {
			a := c.gateway(t.TempDir())
			time.Sleep(time.Second)
			c.down.Store(true)
			c.want(settle, 1, false, a)
			c.down.Store(false)
			time.Sleep(settle)
			c.want(settle, 1, false, a, c.gateway(t.TempDir()))
		},
		"lost store": func(t *testing.T, c *cluster) {
			a := c.gateway(t.TempDir())
			c.want(settle, 1, false, a)
			c.replaceStore()
			time.Sleep(syncInterval)
			c.want(settle, 1, false, a, c.gateway(t.TempDir()))
		},
		"corrupt or unwritable cache": func(t *testing.T, c *cluster) {
			dir := t.TempDir()
			must(t, os.WriteFile(filepath.Join(dir, c.host), []byte("corrupt"), 0o600))
			c.want(settle, 1, false, c.gateway(dir))
			c.want(settle, 1, true, c.gateway(os.DevNull))
		},
		"a stored certificate without metadata is used and renewed": func(t *testing.T, c *cluster) {
			chain, key := tlstest.PEM(t, lifetime, c.host)
			must(t, NewACMEStorage(c).Store(t.Context(), c.host, append(key, chain...)))
			a := c.gateway(t.TempDir())
			c.want(5*time.Hour, 0, false, a)
			c.want(2*time.Hour, 1, false, a)
		},
		"the CA asks for an early renewal": func(t *testing.T, c *cluster) {
			a, b := c.gateway(t.TempDir()), c.gateway(t.TempDir())
			c.want(settle, 1, false, a, b)
			c.ca.mu.Lock()
			c.ca.revokedBefore = time.Now()
			c.ca.mu.Unlock()
			c.want(2*time.Hour, 2, false, a, b)
			c.want(3*time.Hour, 2, false, a, b)
		},
		"one gateway retries a refused order": func(t *testing.T, c *cluster) {
			c.ca.refusing.Store(true)
			a, b, d := c.gateway(t.TempDir()), c.gateway(t.TempDir()), c.gateway(t.TempDir())
			c.wantFewFailures()
			c.ca.refusing.Store(false)
			c.want(6*time.Hour, c.ca.orders.Load()+1, false, a, b, d)
		},
		"one gateway retries a refused renewal": func(t *testing.T, c *cluster) {
			a := c.gateway(t.TempDir())
			c.want(6*time.Hour, 1, false, a)
			c.ca.refusing.Store(true)
			c.wantFewFailures()
			c.want(0, c.ca.orders.Load(), true, a)

			// Two sites in one process would share certmagic's schedule, so the lock stands for the other gateways.
			other := NewACMEStorage(c)
			wait, cancel := context.WithTimeout(t.Context(), 7*time.Hour)
			defer cancel()
			if other.Lock(wait, c.host) == nil {
				t.Fatal("another gateway could order between the retries")
			}
			c.ca.refusing.Store(false)
			time.Sleep(6*time.Hour + 15*time.Minute)
			c.want(0, c.ca.orders.Load(), false, a)
			must(t, errors.Join(other.Lock(t.Context(), c.host), other.Unlock(t.Context(), c.host)))
		},
		"a restart retries at once": func(t *testing.T, c *cluster) {
			c.ca.refusing.Store(true)
			a := c.gateway(t.TempDir())
			time.Sleep(13 * time.Hour)
			c.ca.refusing.Store(false)
			a.cancel()
			c.want(settle, c.ca.orders.Load()+1, false, c.gateway(t.TempDir()))
		},
		"a gateway that cannot reach the CA lets another order": func(t *testing.T, c *cluster) {
			blocked := c.gatewayWith(t.TempDir(), blockedCA{&c.ca})
			time.Sleep(13 * time.Hour)
			if failures := blocked.copies.env.failures.Load(); failures < 10 || blocked.copies.state.Load().Err == nil {
				t.Fatalf("%d failures were counted, with the error %v", failures, blocked.copies.state.Load().Err)
			}
			c.want(settle, 1, false, c.gateway(t.TempDir()), blocked)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newCluster(t)) })
		})
	}
}

// certmagic sends retries to Let's Encrypt's staging CA, whose challenges can also reach any gateway.
func TestClient_AnswersAnotherGatewaysStagingChallenge(t *testing.T) {
	const host = "shop.example.com"
	storage := NewACMEStorage(newCluster(t))
	c, err := NewACMEClient(ACMEConfig{
		Email: "ops@example.com", CA: certmagic.LetsEncryptProductionCA, Dir: t.TempDir(), Storage: storage, Log: slog.New(slog.DiscardHandler),
	})
	must(t, err)
	c.Start(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	defer c.Stop()
	// The site is never run, so nothing is sent to the CA.
	idle := newSite(c.sites, host, nil)
	idle.cancel = func() {}
	c.names.Store(&map[string]*site{host: idle})

	challenge := rfc8555.Challenge{Type: "http-01", Token: "token", KeyAuthorization: "proof", Identifier: rfc8555.Identifier{Type: "dns", Value: host}}
	value, _ := json.Marshal(challenge)
	must(t, storage.Store(t.Context(), "acme/acme-staging-v02.api.letsencrypt.org-directory/challenge_tokens/"+host+".json", value))
	w := httptest.NewRecorder()
	if !c.ServeChallenge(w, httptest.NewRequest(http.MethodGet, "http://"+host+challenge.HTTP01ResourcePath(), nil)) || w.Body.String() != "proof" {
		t.Errorf("the answer is %q", w.Body)
	}
}

func TestStorage_Directories(t *testing.T) {
	s, ctx := NewACMEStorage(newCluster(t)), t.Context()
	for _, key := range []string{"a/b/1", "a/b/2", "a/bc", "ab"} {
		if err := s.Store(ctx, key, []byte(key)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := s.List(ctx, "a", false); !slices.Equal(got, []string{"a/b", "a/bc"}) {
		t.Errorf("List = %v, %v", got, err)
	}
	if err := s.Delete(ctx, "a/b"); err != nil || !s.Exists(ctx, "a/bc") {
		t.Errorf("Delete failed or removed a sibling: %v", err)
	}
	if _, err := s.Stat(ctx, "a/b/1"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat of a deleted key = %v", err)
	}
}
