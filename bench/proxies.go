package main

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"text/template"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// Every proxy routes these host names to the HTTP/1.1 backend and to the gRPC backend.
const (
	httpHost = "bench.localhost"
	grpcHost = "grpc.localhost"
	// limitedHost also leads to the HTTP/1.1 backend, in the limitingProxies.
	limitedHost = "limited.localhost"
)

// peerArguments holds each peer's command-line arguments, up to the path of its configuration. The
// configurations, in peers/, reuse backend connections, disable logging and use every CPU.
var peerArguments = map[string][]string{
	"caddy":   {"run", "--adapter", "caddyfile", "--config"},
	"traefik": {"--configFile"},
	"haproxy": {"-db", "-f"},
	"envoy":   {"--disable-hot-restart", "--log-level", "warn", "-c"},
}

// peerConfig is the input of the templates in peers/.
type peerConfig struct {
	File                     string // path of the configuration itself
	Certificate              string // path of the certificate and its key
	HTTP, HTTPS              string // listen addresses
	HTTPBackend, GRPCBackend string
	Backends                 []string // of the brownout benchmark
}

// proxy is a running proxy under test.
type proxy struct {
	*process
	name        string
	http, https string // listen addresses
	path        string // that wrk requests, without the first slash
	ops         string // address of the profiler; only Fairlead has one
}

// testbed runs proxies, each with its own pair of backends.
type testbed struct {
	bench                    *bench
	httpBackend, grpcBackend string // paths of the executables
	certificate              string // path of the certificate and its key
	processes                []*process
}

func (b *bench) newTestbed(ctx context.Context) (t *testbed, err error) {
	t = &testbed{bench: b, certificate: filepath.Join(b.dir, "certificate.pem")}
	if t.httpBackend, err = b.buildBackend(ctx); err != nil {
		return nil, err
	}
	if t.grpcBackend, err = b.build(ctx, ".", "./grpcbackend"); err != nil {
		return nil, err
	}
	return t, writeCertificate(t.certificate, httpHost, grpcHost)
}

func (t *testbed) close() {
	for _, p := range t.processes {
		p.stop()
	}
}

// startProxy starts the named proxy and checks that a gRPC call through it succeeds.
func (t *testbed) startProxy(ctx context.Context, name string) (p *proxy, err error) {
	if name == "fairlead" {
		p, err = t.startFairlead(ctx)
	} else {
		p, err = t.startPeer(ctx, name)
	}
	if err != nil {
		return nil, err
	}
	if err := t.checkGRPC(ctx, p); err != nil {
		return nil, fmt.Errorf("gRPC call failed: %w\n%s", err, lastLines(p.out.String()))
	}
	return p, nil
}

func (t *testbed) startFairlead(ctx context.Context) (*proxy, error) {
	https, err := freeAddress()
	if err != nil {
		return nil, err
	}
	if _, err := t.bench.buildFairlead(ctx); err != nil {
		return nil, err
	}
	flags := t.bench.withFlag(flagNoHTTPSRedirect, "--https", https, "--tls-cert", t.certificate, "--tls-key", t.certificate)
	c, err := t.bench.startCluster(ctx, flags...)
	if err != nil {
		return nil, err
	}
	t.processes = append(t.processes, c.process)
	if _, err := c.deploy(ctx, t.httpBackend, 1); err != nil {
		return nil, err
	}
	if _, err := c.runCLI(ctx, "deploy", "limited", "--concurrency", fmt.Sprint(limitedConcurrency), "--", t.httpBackend); err != nil {
		return nil, err
	}
	_, err = c.runCLI(ctx,
		"deploy", "grpc", "--protocol", "grpc", "--concurrency", "1024", "--", t.grpcBackend)
	return &proxy{process: c.process, name: "fairlead", http: c.gateway, https: https, ops: c.ops}, err
}

func (t *testbed) startPeer(ctx context.Context, name string) (*proxy, error) {
	free, err := freeAddresses(4)
	if err != nil {
		return nil, err
	}
	config := peerConfig{
		File:        filepath.Join(t.bench.dir, name+".yaml"), // Traefik and Envoy check the extension
		Certificate: t.certificate,
		HTTP:        free[0], HTTPS: free[1], HTTPBackend: free[2], GRPCBackend: free[3],
	}
	if err := config.write(name + ".tmpl"); err != nil {
		return nil, err
	}
	if _, err := t.startServer(ctx, config.HTTPBackend, t.httpBackend); err != nil {
		return nil, err
	}
	if _, err := t.startServer(ctx, config.GRPCBackend, t.grpcBackend); err != nil {
		return nil, err
	}
	p, err := t.startServer(ctx, config.HTTP, name, append(peerArguments[name], config.File)...)
	return &proxy{process: p, name: name, http: config.HTTP, https: config.HTTPS}, err
}

// startServer starts a program and waits until it listens on address.
func (t *testbed) startServer(ctx context.Context, address, program string, args ...string) (*process, error) {
	env := []string{"PORT=" + portOf(address), "HOME=" + t.bench.dir, "XDG_DATA_HOME=" + t.bench.dir}
	p, err := startProcess(env, program, args...)
	if err != nil {
		return nil, err
	}
	t.processes = append(t.processes, p)
	return p, p.awaitPort(ctx, address)
}

// checkGRPC makes one call with grpc-go, because h2load ignores the status in the trailers.
func (t *testbed) checkGRPC(ctx context.Context, p *proxy) error {
	creds, err := credentials.NewClientTLSFromFile(t.certificate, "")
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient(p.https,
		grpc.WithTransportCredentials(creds), grpc.WithAuthority(grpcHost))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	client := healthpb.NewHealthClient(conn)
	_, err = client.Check(ctx, &healthpb.HealthCheckRequest{}, grpc.WaitForReady(true))
	return err
}

// write renders the named template to c.File.
func (c peerConfig) write(name string) error { return renderTemplate(name, c.File, c) }

// renderTemplate renders a template in peers/ to file.
func renderTemplate(name, file string, data any) error {
	funcs := template.FuncMap{"port": portOf}
	tmpl, err := template.New(filepath.Base(name)).Funcs(funcs).ParseFiles(filepath.Join("peers", name))
	if err != nil {
		return err
	}
	var text bytes.Buffer
	if err := tmpl.Execute(&text, data); err != nil {
		return err
	}
	return os.WriteFile(file, text.Bytes(), 0o644)
}

// writeCertificate writes a self-signed certificate and its key to one PEM file.
func writeCertificate(file string, hosts ...string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	cert := &x509.Certificate{DNSNames: hosts, NotBefore: time.Now(), NotAfter: time.Now().AddDate(1, 0, 0)}
	cert.Subject.CommonName = hosts[0]
	certDER, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})...)
	return os.WriteFile(file, text, 0o600)
}
