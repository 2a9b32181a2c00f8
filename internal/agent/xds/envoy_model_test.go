//go:build slow

package xds_test

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	grpcxds "google.golang.org/grpc/xds"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/view"
)

// certificate returns a self-signed certificate for names and IP addresses, and adds it to a bundle file.
func (e *realEnvoy) certificate(bundle string, names ...string) *tls.Certificate {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: rand.Text()}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	e.check(err)
	old, _ := os.ReadFile(bundle)
	e.check(os.WriteFile(bundle, append(old, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...), 0o600))
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// backend starts a server that speaks only one version of HTTP, and describes each request. cert may be nil.
func (e *realEnvoy) backend(name string, http2 bool, cert *tls.Certificate) (address string) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, _ := strings.Cut(r.Host, ":")
		if fmt.Fprint(w, name, " ", host, r.RequestURI); r.TLS != nil {
			fmt.Fprint(w, " sni=", r.TLS.ServerName)
		}
	}))
	s.Config.Protocols, s.Config.ErrorLog = new(http.Protocols), log.New(io.Discard, "", 0)
	s.Config.Protocols.SetHTTP1(!http2)
	s.Config.Protocols.SetHTTP2(http2)
	s.Config.Protocols.SetUnencryptedHTTP2(http2)
	if cert == nil {
		s.Start()
	} else {
		s.TLS, s.EnableHTTP2 = &tls.Config{Certificates: []tls.Certificate{*cert}}, http2
		s.StartTLS()
	}
	e.t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func TestEnvoy_MovesBetweenKindsOfEndpointWithoutFailure(t *testing.T) {
	eachEnvoyVariant(t, func(t *testing.T, e *realEnvoy, c bootstrap.Config) {
		c.CABundle = filepath.Join(e.dir, "ca.pem")
		shared := e.backend("cdn", false, e.certificate(c.CABundle, "*.cdn.example"))
		plainAddress := e.backend("vm", false, nil)
		sources := map[string]struct {
			address, name, response string
			protocol                view.Protocol
		}{
			"vm":     {plainAddress, "vm.example", "vm a/x", view.HTTP},
			"url":    {"http://" + plainAddress, "vm.example", "vm vm.example/x", view.HTTP},
			"h2":     {e.backend("h2", true, nil), "", "h2 a/x", view.HTTP2},
			"ip":     {"https://" + e.backend("ip", false, e.certificate(c.CABundle, "127.0.0.1")), "", "ip 127.0.0.1/x sni=", view.HTTP},
			"blue":   {"https://" + shared, "blue.cdn.example", "cdn blue.cdn.example/x sni=blue.cdn.example", view.HTTP},
			"green":  {"https://" + shared, "green.cdn.example", "cdn green.cdn.example/x sni=green.cdn.example", view.HTTP},
			"prefix": {"https://" + e.backend("f", true, e.certificate(c.CABundle, "f.example")) + "/v1/", "f.example", "f f.example/v1/x sni=f.example", view.HTTP2},
		}
		valid := map[string]bool{}
		for _, s := range sources {
			valid[s.response] = true
		}
		var load sync.WaitGroup
		var done atomic.Bool
		defer load.Wait()
		defer done.Store(true)
		for i, percents := range []map[string]int{
			{"vm": 100},
			{"url": 100},
			{"vm": 50, "blue": 30, "ip": 20},
			{"green": 100},
			{"blue": 80, "green": 20},
			{"vm": 70, "h2": 30},
			{"vm": 30, "h2": 70},
			{"h2": 100},
			{"prefix": 100},
			{"vm": 50, "h2": 20, "prefix": 30},
			{"h2": 100},
			{"vm": 100},
		} {
			a, want := view.Attributes{Shares: []view.Share{share("empty", 10)}}, map[string]float64{}
			var endpoints []view.Endpoint
			for name, percent := range percents {
				s, revision := sources[name], name+"/1"
				a.Shares, want[s.response] = append(a.Shares, share(name, percent, revision)), float64(percent)
				a.Tags = append(a.Tags, view.Tag{Name: name, Revisions: []string{revision}})
				if endpoints = append(endpoints, instance(name, revision, s.address, s.name)); s.protocol != view.HTTP {
					a.Protocols = append(a.Protocols, view.RevisionProtocol{Revision: revision, Protocol: s.protocol})
				}
			}
			if e.publish("a", a, endpoints...); i == 0 {
				e.start(c, "a")
				for _, method := range []string{"GET", "POST"} {
					load.Go(func() {
						for !done.Load() {
							if got := e.call(method, "a", "/x"); !valid[got] {
								t.Errorf("%s during a change: %s", method, got)
								return
							}
						}
					})
				}
			}
			e.awaitShares(want, func() string { return e.call("POST", "a", "/x") })
			for name := range percents {
				want := strings.Replace(sources[name].response, " a/", " "+name+"---a/", 1)
				e.await("the tag leads to "+name, func() bool { return e.call("GET", name+"---a", "/x") == want })
				before := e.stats(name).Requests
				e.await(name+" has outcomes", func() bool { return e.stats(name).Requests > before })
			}
			if percents["prefix"] == 100 {
				for path, want := range map[string]string{
					"/../x": "400", "/a/%2E%2e%2fx": "400", "/..?q": "400", "/..a?q=/../": "f f.example/v1/..a?q=/../ sni=f.example",
				} {
					if got := e.call("GET", "a", path); got != want {
						t.Errorf("GET %s: got %s, want %s", path, got, want)
					}
				}
			}
		}
	})
}

func TestEnvoy_RetryAfterURLEndpointKeepsTheRequestsHost(t *testing.T) {
	e := newRealEnvoy(t)
	var dropped atomic.Int32
	dropper := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if dropped.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprint(w, "url ", strings.Split(r.Host, ":")[0])
	}))
	defer dropper.Close()
	endpoints := []view.Endpoint{instance("url", "", dropper.URL, "api.example")}
	for i := range 4 {
		endpoints = append(endpoints, instance(fmt.Sprint("vm", i), "", e.backend("vm", false, nil), ""))
	}
	e.publish("a", plain, endpoints...)
	e.start(bootstrap.Config{}, "a")
	e.await("a request has been dropped", func() bool {
		if got := e.call("GET", "a", "/"); got != "vm a/" && got != "url api.example" {
			t.Fatalf("got %q", got)
		}
		return dropped.Load() > 0
	})
}

func TestEnvoy_VerifiesCertificates(t *testing.T) {
	e := newRealEnvoy(t)
	bundle := filepath.Join(e.dir, "ca.pem")
	trusted := e.backend("trusted", false, e.certificate(bundle, "api.example"))
	services := map[string]view.Endpoint{
		"valid":      instance("valid", "", "https://"+trusted, "api.example"),
		"other-name": instance("other-name", "", "https://"+trusted, "other.example"),
		"other-ip":   instance("other-ip", "", "https://"+trusted, ""),
		"other-ca":   instance("other-ca", "", "https://"+e.backend("", false, e.certificate(bundle+".other", "api.example")), "api.example"),
		"plaintext":  instance("plaintext", "", "https://"+e.backend("", false, nil), "api.example"),
	}
	for name, x := range services {
		e.publish(name, plain, x)
	}
	e.start(bootstrap.Config{Metadata: bootstrap.Metadata{CABundle: bundle}}, slices.Collect(maps.Keys(services))...)
	for name := range services {
		if got := e.call("POST", name, "/"); (got == "503") == (name == "valid") {
			t.Errorf("%s: got %s", name, got)
		}
		e.await(name+" has outcomes", func() bool { return e.stats(name).Requests > 0 })
	}
}

func TestEnvoy_ReachesPortsAliasesAndNewUpstreams(t *testing.T) {
	eachEnvoyVariant(t, func(t *testing.T, e *realEnvoy, c bootstrap.Config) {
		e.publish(view.DirectoryName, plain)
		admin, stream := porttest.Free(t), porttest.Free(t)
		c.Add("ledger:admin", netip.MustParseAddrPort(admin))
		e.start(c, bootstrap.AllServices)

		x := instance("i", "", e.backend("http", false, nil), "")
		x.Metadata = view.Metadata{Ports: map[string]int{"admin": portOf(e.backend("admin", true, nil)), "db": portOf(e.echo("db").Addr().String())}}.Encode()
		e.publish("ledger", view.Attributes{Aliases: []string{"ledger.books.svc"}, Ports: []view.Port{
			{Name: "http", Number: 80}, {Name: "admin", Number: 9090, Protocol: view.HTTP2}, {Name: "db", Number: 5432, Protocol: view.TCP},
		}}, x)
		e.publish("stale", view.Attributes{Aliases: []string{"ledger.books.svc"}})
		e.publish(view.DirectoryName, view.Attributes{Directory: []view.DirectoryEntry{{Name: "ledger"}, {Name: "stale"}}})
		e.await("Envoy routes to the new service", func() bool { return e.call("GET", "ledger", "/") == "http ledger/" })
		own := fmt.Sprint("ledger:", portOf(strings.TrimPrefix(e.url, "http://")))
		for host, want := range map[string]string{
			"ledger:80": "http", own: "http", "ledger:9090": "admin", "ledger.fairlead.internal.:9090": "admin", "ledger:5432": "404", "ledger:9091": "404",
			"ledger.books.svc": "http", "Ledger.books.svc:9090": "admin", "other": "404",
		} {
			for _, method := range []string{"GET", "POST"} {
				if got := e.call(method, host, "/"); !strings.HasPrefix(got, want) {
					t.Errorf("%s %s: got %s, want %s", method, host, got, want)
				}
			}
		}
		e.url = "http://" + admin
		e.await("the port has a listener", func() bool { return e.call("GET", admin, "/") == "admin 127.0.0.1/" })

		e.check(os.WriteFile(filepath.Join(e.dir, "upstreams"), []byte("caller/shop ledger:5432="+stream), 0o600))
		e.await("the TCP port has a listener", func() bool { return e.connect(stream).ask() == "db" })
	})
}

// echo starts a TCP server that answers each line with its name.
func (e *realEnvoy) echo(name string) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	e.check(err)
	e.t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					fmt.Fprintln(conn, name)
				}
			}()
		}
	}()
	return l
}

type session struct{ net.Conn }

func (e *realEnvoy) connect(address string) session {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		e.t.Cleanup(func() { conn.Close() })
	}
	return session{conn}
}

// ask returns the name of the server, or "" if the connection is closed.
func (s session) ask() (name string) {
	if s.Conn != nil {
		fmt.Fprintln(s, "? ? ?") // an HTTP listener answers this too
		fmt.Fscanln(bufio.NewReader(s), &name)
	}
	return name
}

func TestEnvoy_ClosesTCPConnectionsAfterDrainTime(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		config  bootstrap.Config
		restart bool
	}{
		"sotw":           {config: bootstrap.Config{StateOfTheWorld: true}},
		"zone":           {config: bootstrap.Config{Zone: "a"}},
		"server restart": {restart: true},
		"sotw restart":   {config: bootstrap.Config{StateOfTheWorld: true}, restart: true},
	} {
		t.Run(name, func(t *testing.T) {
			e, tcp := newRealEnvoy(t), view.Attributes{Protocol: view.TCP, DrainSeconds: 4}
			servers, endpoints := map[string]net.Listener{}, map[string]view.Endpoint{}
			for _, name := range []string{"old", "kept", "new"} {
				servers[name] = e.echo(name)
				x := instance(name, "r1", servers[name].Addr().String(), "")
				x.Zone = "a"
				endpoints[name] = x
			}
			e.publish("db", tcp, endpoints["old"], endpoints["kept"])
			e.start(tt.config, "db")
			address, open := strings.TrimPrefix(e.url, "http://"), map[string]session{}
			askNew := func() string {
				s := e.connect(address)
				defer s.Close()
				return s.ask()
			}
			e.await("both servers have a connection", func() bool {
				s := e.connect(address)
				open[s.ask()] = s
				return len(open) == 2
			})

			// The remaining server changes its weight and zone, and refuses new connections.
			kept := endpoints["kept"]
			kept.Weight, kept.Zone = 500, "b"
			e.publish("db", tcp, endpoints["old"], kept)
			servers["kept"].Close()
			e.awaitShares(map[string]float64{"old": 100}, askNew)
			if tt.restart {
				e.server.Stop()
			}
			moved := time.Now()
			if e.publish("db", tcp, endpoints["new"], kept); tt.restart {
				e.serve()
			}
			e.await("connections go to the new server", func() bool { return askNew() == "new" })
			time.Sleep(100 * time.Millisecond) // for Envoy's other worker
			e.await("the old connection is closed", func() bool {
				if got := askNew(); got != "new" {
					t.Fatalf("a new connection reached %q", got)
				}
				return open["old"].ask() == ""
			})
			if elapsed := time.Since(moved); elapsed < tcp.Drain() {
				t.Errorf("the connection was closed after %v", elapsed)
			}

			// All attempts in the own zone fail, and then no endpoint is left.
			if tt.config.Zone != "" {
				remote := endpoints["old"]
				remote.Zone, kept.Zone = "b", "a"
				kept.Weight = 1
				e.publish("db", tcp, endpoints["new"], remote, kept)
				e.awaitShares(map[string]float64{"new": 80, "old": 20}, askNew)
				servers["new"].Close()
				e.awaitShares(map[string]float64{"old": 100}, askNew)
			}
			tcp.DrainSeconds = 3600
			e.publish("db", tcp)
			e.awaitShares(map[string]float64{"": 100}, askNew)
			if open["kept"].ask() != "kept" {
				t.Error("the connection to the other server was closed")
			}
		})
	}
}

func TestEnvoy_SurvivesLossAndReturnOfTCPServices(t *testing.T) {
	eachEnvoyVariant(t, func(t *testing.T, e *realEnvoy, c bootstrap.Config) {
		x := instance("i", "r1", e.echo("db").Addr().String(), "")
		x.Metadata = view.Metadata{Ports: map[string]int{"sql": portOf(x.Address)}}.Encode()
		ports := []view.Port{{Name: "main", Number: 80, Protocol: view.TCP}, {Name: "sql", Number: 5432, Protocol: view.TCP}}
		tcp := view.Attributes{Protocol: view.TCP, DrainSeconds: 1, Ports: ports}
		// Envoy's own drain time applies to the connections of a listener that is removed or replaced.
		drained := []string{"denied", "deleted", "empty", "fewer:sql"}
		addresses, open := map[string]string{}, map[string]session{}
		for _, name := range append(drained, "http", "unlisted") {
			addresses[name] = porttest.Free(t)
		}
		listAllBut := func(omitted string) {
			var text []byte
			for name, address := range addresses {
				if name != omitted {
					text = fmt.Appendf(text, "caller/shop %s=%s\n", name, address)
				}
			}
			e.check(os.WriteFile(filepath.Join(e.dir, "upstreams"), text, 0o600))
		}
		await := func(what string, done func() bool) {
			t.Helper()
			e.await(what, func() bool {
				if got := e.call("GET", "a", "/"); got != "web a/" {
					t.Fatalf("before %s, another service fails: %s", what, got)
				}
				return done()
			})
		}
		provideAll := func() {
			listAllBut("")
			for name := range addresses {
				e.publish(strings.TrimSuffix(name, ":sql"), tcp, x)
			}
			for name, address := range addresses {
				await(name+" is reachable", func() bool { open[name] = e.connect(address); return open[name].ask() == "db" })
			}
		}
		e.publish("a", plain, instance("web", "", e.backend("web", false, nil), ""))
		e.publish("idle", tcp) // Envoy must start although it has no endpoint to check
		c.Add("idle", netip.MustParseAddrPort(porttest.Free(t)))
		e.start(c, "a")
		e.await("Envoy has a route", func() bool { return e.call("GET", "a", "/") == "web a/" })
		provideAll()

		e.publish("denied", view.Attributes{Protocol: view.TCP, Callers: []string{"caller/other"}}, x)
		e.counter++
		e.views.Deliver(&view.Service{
			Name: "deleted", Deleted: true, Version: view.Version{Incarnation: "i", Epoch: 1, Counter: e.counter},
		}, viewdiff.Removes, nil)
		e.publish("empty", tcp)
		e.publish("fewer", view.Attributes{Protocol: view.TCP, Ports: ports[:1]}, x)
		e.publish("http", plain, x)
		listAllBut("unlisted")
		for name, address := range addresses {
			await(name+" gets no new connections", func() bool { return e.connect(address).ask() != "db" })
		}
		for _, name := range drained {
			await("the connection to "+name+" is closed", func() bool { return open[name].ask() == "" })
		}
		reported := time.Now().Add(2 * time.Second)
		await("Envoy has reported its load again", func() bool { return time.Now().After(reported) })
		for name, address := range addresses {
			if e.connect(address).ask() == "db" {
				t.Errorf("%s got a new connection after the drain time", name)
			}
		}
		provideAll()
	})
}

func TestGRPC_FollowsPortsAliasesAndSources(t *testing.T) {
	e := newRealEnvoy(t)
	serve := func(name string) string {
		s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			stream.SetHeader(metadata.Pairs("server", name))
			return stream.SendMsg(new(emptypb.Empty))
		}))
		l, err := net.Listen("tcp", "127.0.0.1:0")
		e.check(err)
		go s.Serve(l)
		t.Cleanup(s.Stop)
		return l.Addr().String()
	}
	pod := instance("pod", "pods/7d9f", serve("pod"), "")
	pod.Metadata = view.Metadata{Ports: map[string]int{"admin": portOf(serve("admin"))}}.Encode()
	e.publish("ledger", view.Attributes{
		Protocol: view.GRPC, Ports: []view.Port{{Name: "rpc", Number: 80}, {Name: "admin", Number: 9090, Protocol: view.GRPC}},
		Shares: []view.Share{share("vms", 10, "vms"), share("pods", 30, "pods/7d9f"), share("empty", 30), share("tls", 30, "tls")},
	}, pod, instance("vm", "vms", serve("vm"), ""), instance("tls", "tls", "https://"+serve("plaintext"), "api.example"))
	e.publish(view.DirectoryName, view.Attributes{Directory: []view.DirectoryEntry{{Name: "ledger", Aliases: []string{"ledger.books.svc"}}}})
	config, err := bootstrap.GRPC(e.complete(bootstrap.Config{}))
	e.check(err)
	resolver, err := grpcxds.NewXDSResolverWithConfigForTesting(config)
	e.check(err)
	split, admin := map[string]float64{"vm": 25, "pod": 75}, map[string]float64{"admin": 100}
	for target, want := range map[string]map[string]float64{
		"ledger": split, "ledger:80": split, "ledger.books.svc": split, "ledger:9090": admin, "ledger.books.svc:9090": admin, "ledger:9091": {"": 100},
	} {
		conn, err := grpc.NewClient("xds:///"+target, grpc.WithResolvers(resolver), grpc.WithTransportCredentials(insecure.NewCredentials()))
		e.check(err)
		e.awaitShares(want, func() string {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var header metadata.MD
			conn.Invoke(ctx, "/test.Service/Call", new(emptypb.Empty), new(emptypb.Empty), grpc.Header(&header))
			return strings.Join(header["server"], "")
		})
		conn.Close()
	}
}
