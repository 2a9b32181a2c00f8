//go:build integration || slow || privileged

package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// dig returns dig's output for a name under fairlead.internal, including any error.
func (w *fixture) dig(server, name string, args ...string) string {
	host, port, _ := net.SplitHostPort(server)
	line := w.commandLine(append([]string{"dig", "-r", "@" + host, "-p", port, name + ".fairlead.internal"}, args...)...)
	out, err := exec.Command(line[0], line[1:]...).CombinedOutput()
	if _, exited := err.(*exec.ExitError); err != nil && !exited {
		w.t.Fatalf("cannot run dig: %v", err)
	}
	return string(out)
}

// records returns the sorted data of the answers to a query.
func (w *fixture) records(server, name string, args ...string) []string {
	out := w.dig(server, name, append(args, "+short")...)
	isComment := func(line string) bool { return line == "" || line[0] == ';' }
	return slices.Sorted(slices.Values(slices.DeleteFunc(strings.Split(out, "\n"), isComment)))
}

// awaitRecords waits until a query has exactly the given answers.
func (w *fixture) awaitRecords(server, name, qtype string, want ...string) {
	w.t.Helper()
	eventually(w.t, fmt.Sprintf("%s %s is %q", name, qtype, want), func() bool {
		return slices.Equal(w.records(server, name, qtype), want)
	})
}

func (w *fixture) awaitRcode(server, name, want string) {
	w.t.Helper()
	eventually(w.t, name+" gives "+want, func() bool { return strings.Contains(w.dig(server, name), "status: "+want) })
}

// addStaticService creates the service db, at 127.0.0.2 in zone a and 127.0.0.3 in zone b.
func (w *fixture) addStaticService() {
	w.must("set", "db", "endpoints=[{address: 127.0.0.2:5432, zone: a}, {address: 127.0.0.3:5432, zone: b}]", noProbes)
}

// addLargeService creates the service big, whose answers do not fit into 512 bytes.
func (w *fixture) addLargeService() (endpoints int) {
	args := []string{"set", "big", noProbes}
	for endpoints < 50 {
		endpoints++
		args = append(args, fmt.Sprintf("endpoints+=127.0.1.%d:80", endpoints))
	}
	w.must(args...)
	return endpoints
}

// awaitInstances waits until a service has n SRV records, and returns their addresses.
func (w *fixture) awaitInstances(server, service string, n int) (addresses []string) {
	w.t.Helper()
	var records []string
	eventually(w.t, fmt.Sprintf("%s has %d SRV records", service, n), func() bool {
		records = w.records(server, service, "SRV")
		return len(records) == n
	})
	for _, record := range records {
		fields := strings.Fields(record)
		ip := w.records(server, strings.TrimSuffix(fields[3], ".fairlead.internal."), "A")
		addresses = append(addresses, net.JoinHostPort(strings.Join(ip, ""), fields[2]))
	}
	return addresses
}

func expectOK(t *testing.T, address, host string) {
	t.Helper()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address, nil)
	req.Host, req.Close = host, true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
		t.Errorf("GET %s at %s: %s: %s", host, address, resp.Status, body)
	}
}

func TestDNS_Dig(t *testing.T) {
	t.Parallel()
	w, server := newFixture(t), porttest.Free(t)
	_, internalPort, _ := net.SplitHostPort(porttest.Free(t))
	internal := "127.0.0.9:" + internalPort
	w.up("--dns", server, "--internal-listen", internal, "--min-ready", "100ms")
	w.addStaticService()
	endpoints := w.addLargeService()
	w.must("deploy", "hello", "--instances", "2", "--tag", "blue", "--", testapp)

	w.awaitRecords(server, "db", "A", "127.0.0.2", "127.0.0.3")
	w.awaitRecords(server, "db.b.zone", "A", "127.0.0.3")
	w.awaitRecords(server, "_pg._tcp.db.a.zone", "SRV", "0 65535 5432 127-0-0-2.ip.fairlead.internal.")
	w.awaitRcode(server, "missing", "NXDOMAIN")
	w.awaitInstances(server, "big", endpoints)
	for _, test := range []struct{ name, args, want string }{
		{"db", "TXT", `"guard=none"`},
		{"db", "AAAA", "ANSWER: 0, AUTHORITY: 1"},
		{"db", "+edns=1 +noednsneg", "status: BADVERS"},
		{"big", "SRV +ignore", "flags: qr aa tc"},
		{"big", "SRV +tcp", fmt.Sprintf("ANSWER: %d,", endpoints)},
	} {
		if out := w.dig(server, test.name, strings.Fields(test.args)...); !strings.Contains(out, test.want) {
			t.Errorf("dig %s %s lacks %q:\n%s", test.name, test.args, test.want, out)
		}
	}

	for _, name := range []string{"hello", "blue---hello"} {
		for _, address := range w.awaitInstances(server, name, 2) {
			expectOK(t, address, "")
		}
		w.awaitRecords(server, name, "A", "127.0.0.1")
		expectOK(t, w.gateway, name+".fairlead.internal")
	}
	w.must("expose", "hello", "--visibility", "cluster-local")
	w.awaitRecords(server, "hello", "A", "127.0.0.9")
	expectOK(t, internal, "hello.fairlead.internal")
}

func TestDNS_Example(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	cmd := exec.Command("../examples/dns/run.sh")
	example := append(w.env(), "TMPDIR="+w.data, "DNS_ADDRESS="+porttest.Free(t), "GATEWAY_ADDRESS="+w.gateway)
	cmd.Env = append(example, "PATH="+filepath.Dir(fairlead)+":"+os.Getenv("PATH"))
	p := w.startCommand(cmd)
	for _, want := range []string{`"guard=none"`, "127-0-0-1.ip.fairlead.internal.", "hello from hello-00001"} {
		p.waitFor(want)
	}
	if err := p.wait(); err != nil {
		t.Errorf("the example failed: %v", err)
	}
}
