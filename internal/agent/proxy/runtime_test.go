package proxy

import (
	"crypto/tls"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/miekg/dns"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

func TestVerifyPod(t *testing.T) {
	newCA := func() *identity.CA {
		ca := orPanic(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{}))
		t.Cleanup(func() { ca.Close() })
		return ca
	}
	issue := func(ca *identity.CA, role identity.Role, name string, options ...identity.SignOption) credential.Files {
		key := orPanic(credential.NewKey())
		cert := orPanic(ca.Sign(orPanic(key.NewCSR()), identity.ID{TrustDomain: ca.TrustDomain(), Role: role, Name: name}, options...))
		return credential.Files{Key: key.PEM, Cert: cert, Bundle: ca.Bundle()}
	}
	ca, deployed := newCA(), []identity.SignOption{identity.ForHost("prod-1"), identity.ForWorkload("u1")}
	agent := orPanic(issue(ca, identity.Agent, "node").Parse())
	for name, c := range map[string]struct {
		files credential.Files
		valid bool
	}{
		"its own":         {issue(ca, identity.Service, "web", deployed...), true},
		"none":            {},
		"another service": {files: issue(ca, identity.Service, "api", deployed...)},
		"another CA":      {files: issue(newCA(), identity.Service, "web", deployed...)},
		"another role":    {files: issue(ca, identity.Caller, "web")},
		"not deployed":    {files: issue(ca, identity.Service, "web")},
	} {
		a := fleet.Attachment{Workload: "web", Identity: t.TempDir()}
		if err := c.files.Write(a.Identity); err != nil && c.files.Cert != nil {
			t.Fatal(err)
		}
		if peer, err := verifyPod(a, agent); (err == nil) != c.valid || peer.Anonymous() == c.valid {
			t.Errorf("%s: got %s, %v", name, peer, err)
		}
	}
}

func TestAttachmentOf_IgnoresPathsAndAddressesInTheAnnotation(t *testing.T) {
	for annotation, want := range map[string]string{
		`{"identity":"/etc","backend":"127.0.0.2:80","inboundPort":20001}`: "10.1.0.1:20001",
		`{"listen":"10.1.0.1:443"}`:                                        "",
	} {
		a, _ := attachmentOf(&corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{UID: "u", Annotations: map[string]string{fleet.AttachmentAnnotation: annotation}},
			Status:     corev1.PodStatus{PodIP: "10.0.0.1", HostIP: "10.1.0.1"},
		})
		if a.Listen != want || want != "" && a.Backend != "10.0.0.1:80" || a.Identity != KubeletPodsDir+"/u/volumes/kubernetes.io~secret/fairlead-identity" {
			t.Errorf("%s: got %+v", annotation, a)
		}
	}
}

func TestAliases_OpenThePortsOfANode(t *testing.T) {
	b := newTestbed(t, service("shop-db", view.Attributes{Protocol: view.TCP}, tcpInstance(t, "shop-db.1")))
	for role, want := range map[string][]string{authz.RoleService: {"shop-db", "shop-cache"}, authz.RoleAgent: {"shop-db"}} {
		var opened []string
		c := b.caller("web")
		c.cfg.Identity.Role, c.cfg.Aliases = role, map[string]string{"db": "shop-db", "cache": "shop-cache", "bad": "../x"}
		c.cfg.Listen = func(name string) bool {
			opened = append(opened, name)
			return true
		}
		for _, alias := range []string{"db", "cache", "bad"} {
			resolved := c.lookUp(alias+".short.fairlead.internal", dns.TypeA)[0] == '1'
			if resolved != slices.Contains(want, c.cfg.Aliases[alias]) {
				t.Errorf("%s: %s resolves: %t", role, alias, resolved)
			}
		}
		if !slices.Equal(opened, want) {
			t.Errorf("%s: opened %v, want %v", role, opened, want)
		}
	}
}

func TestLookup_PrefersTheNamespacesServiceToAClaimedName(t *testing.T) {
	b := newTestbed(t)
	c := b.caller("web")
	c.cfg.KubernetesDomain = "shop.svc.cluster.local" // it has a Service named redis
	check := func(name string, resolves bool) {
		t.Helper()
		for _, query := range []string{name + ".short.fairlead.internal", name} {
			if got := c.lookUp(query, dns.TypeA); (got != "NXDOMAIN") != resolves {
				t.Errorf("%s, claimed by %q: got %s", query, b.services[name].Claimant, got)
			}
		}
	}
	for _, tc := range []struct {
		name, claimant string
		resolves       bool
	}{{"redis", "other", false}, {"redis", view.OtherClaimant, false}, {"redis", "shop", true}, {"redis", "", true}, {"api", "other", true}} {
		b.publish(service(tc.name, view.Attributes{Claimant: tc.claimant}))
		check(tc.name, tc.resolves)
		if got := c.lookUp(tc.name+".fairlead.internal", dns.TypeA); got[0] != '1' {
			t.Errorf("%+v: the full name got %s", tc, got)
		}
	}
	b.publish(service("redis", view.Attributes{Claimant: "other"}), service("new", view.Attributes{Claimant: "other"}))
	b.cfg.NameServers = func() []string { return nil } // the cluster's DNS is down
	check("redis", false)
	check("api", true)
	check("new", false)
}

func TestRuntimePods_ShareAPortByServerName(t *testing.T) {
	b, ca := newTestbed(t), orPanic(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{}))
	defer ca.Close()
	backend, free := orPanic(net.Listen("tcp", "127.0.0.1:0")), orPanic(net.Listen("tcp", "127.0.0.1:0"))
	defer backend.Close()
	free.Close()
	address := free.Addr().(*net.TCPAddr)
	m := &Machine{p: b.Proxy, cfg: MachineConfig{InboundPorts: [2]int{address.Port, address.Port}}}
	m.listeners = newListeners(t.Context(), m)
	r := &runtimePods{m: m, ports: map[string]*nodePort{}}
	start := func(workload string, port int) (*runtimePod, error) {
		key, dir := orPanic(credential.NewKey()), t.TempDir()
		id := identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Service, Name: workload}
		b.check(credential.Files{Key: key.PEM, Cert: orPanic(ca.Sign(orPanic(key.NewCSR()), id)), Bundle: ca.Bundle()}.Write(dir))
		pod := &runtimePod{credential: orPanic(credential.Open(dir)), group: &podGroup{peer: identity.Peer{ID: id}}}
		a := fleet.Attachment{Workload: workload, Backend: backend.Addr().String(), InboundPort: port}
		return pod, r.update(pod, netip.Addr{}, podAttachment{a, "127.0.0.1:" + strconv.Itoa(port)})
	}
	want := func(serverName, workload string) {
		t.Helper()
		got := ""
		if conn, err := tls.Dial("tcp", address.String(), &tls.Config{ServerName: serverName, InsecureSkipVerify: true}); err == nil {
			got = path.Base(conn.ConnectionState().PeerCertificates[0].URIs[0].Path)
			conn.Close()
		}
		if got != workload {
			t.Errorf("a connection for %q reached %q, want %q", serverName, got, workload)
		}
	}
	if _, err := start("squatter", address.Port+1); err == nil {
		t.Error("it listens outside the range")
	}
	squatter := orPanic(start("squatter", address.Port))
	orPanic(start("web", address.Port))
	want("web", "web")
	want("next---web.fairlead.internal", "web")
	want("squatter", "squatter")
	squatter.close()
	want("", "web")
	orPanic(start("squatter", address.Port))
	want("", "web")
	want("api.example.com", "web")
}

func TestPruneViews_KeepsUsedAndRecentOnes(t *testing.T) {
	running := &runtimePod{group: &podGroup{Attachment: fleet.Attachment{Workload: "running"}}}
	r := &runtimePods{m: &Machine{}, pods: map[string]*runtimePod{"dir": running}}
	r.m.cfg.ViewsDir = t.TempDir()
	for name, days := range map[string]int{"running": 8, "deleted": 8, "recent": 6} {
		dir, at := filepath.Join(r.m.cfg.ViewsDir, name), time.Now().AddDate(0, 0, -days)
		if err := errors.Join(os.Mkdir(dir, 0o700), os.Chtimes(dir, at, at)); err != nil {
			t.Fatal(err)
		}
	}
	r.pruneViews()
	if left, _ := fs.Glob(os.DirFS(r.m.cfg.ViewsDir), "*"); !slices.Equal(left, []string{"recent", "running"}) {
		t.Errorf("left %v", left)
	}
}
