//go:build slow

package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// consulServer is a server of Consul's HTTP API and DNS zone.
type consulServer struct{ api, dns string }

func newConsulServer(t *testing.T) consulServer {
	return consulServer{porttest.Free(t), porttest.Free(t)}
}

func (s consulServer) flags() []string { return []string{"--consul-api", s.api, "--dns", s.dns} }

func (s consulServer) get(path string) (code int, body string) {
	return route{s.api, s.api}.request(http.MethodGet, "/v1/"+path)
}

// await waits for a response that has the given status and n occurrences of text.
func (s consulServer) await(t *testing.T, path string, status, n int, text string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s returns %d with %d times %q", path, status, n, text), func() bool {
		code, body := s.get(path)
		return code == status && strings.Count(body, text) == n
	})
}

func (s consulServer) awaitPassing(t *testing.T, service string, n int) {
	t.Helper()
	s.await(t, "health/service/"+service+"?passing", http.StatusOK, n, `"CheckID":"service:`)
}

// lookup returns the response code and the sorted data of the answers.
func (s consulServer) lookup(name, qtype string) string {
	host, port, _ := net.SplitHostPort(s.dns)
	out, _ := exec.Command("dig", "-r", "@"+host, "-p", port, "+noall", "+comments", "+answer", name, qtype).CombinedOutput()
	_, status, _ := strings.Cut(string(out), "status: ")
	status, _, _ = strings.Cut(status, ",")
	var data []string
	for line := range strings.Lines(string(out)) {
		if fields := strings.Fields(line); len(fields) == 8 && fields[3] == "SRV" {
			data = append(data, fields[7]+fields[6]) // without the priority and weight
		} else if len(fields) == 5 && fields[2] == "IN" {
			data = append(data, fields[4])
		}
	}
	return fmt.Sprint(status, slices.Sorted(slices.Values(data)))
}

func portNumber(address string) string { return address[strings.LastIndexByte(address, ':')+1:] }

// addTaggedService creates the service db with two instances and the tag sql.
func (w *fixture) addTaggedService() {
	w.must("set", "db", "endpoints=[127.0.0.2:5432, 127.0.0.3:5432]", "consulTags=[sql]")
}

// differences lists the fields of Consul's answer that ours lacks or has with another type, and those of the
// given ones whose values differ.
func differences(path string, theirs, ours any, sameValue []string) (out []string) {
	object, isObject := theirs.(map[string]any)
	list, isList := theirs.([]any)
	field := path[strings.LastIndexByte(path, '.')+1:]
	switch {
	case reflect.TypeOf(theirs) != reflect.TypeOf(ours), slices.Contains(sameValue, field) && !reflect.DeepEqual(theirs, ours),
		isList && field != "Checks" && len(list) != len(ours.([]any)):
		return []string{fmt.Sprintf("%s is %v, want %v", path, ours, theirs)}
	case strings.HasSuffix(field, "Meta"), strings.HasSuffix(field, "TaggedAddresses"), strings.HasSuffix(field, "Proxy"):
	case isObject:
		for _, key := range slices.Sorted(maps.Keys(object)) {
			out = append(out, differences(path+"."+key, object[key], ours.(map[string]any)[key], sameValue)...)
		}
	case isList && len(list) > 0: // the service's check is the last
		out = differences(path+"[]", list[len(list)-1], ours.([]any)[len(ours.([]any))-1], sameValue)
	}
	return out
}

func TestConsul_AnswersLikeConsul(t *testing.T) {
	t.Parallel()
	w, ours, theirs := newFixture(t), newConsulServer(t), newConsulServer(t)
	w.up(ours.flags()...)
	w.addTaggedService()
	w.startCommand(exec.Command("consul", "agent", "-dev", "-bind", "127.0.0.1", "-hcl", fmt.Sprintf(
		"disable_update_check=true ports{http=%s dns=%s server=%s serf_lan=%s serf_wan=-1 grpc=-1}",
		portNumber(theirs.api), portNumber(theirs.dns), portNumber(porttest.Free(t)), portNumber(porttest.Free(t)))))
	for _, ip := range []string{"127.0.0.2", "127.0.0.3"} {
		eventually(t, "Consul accepts a registration", func() bool {
			return exec.Command("curl", "-fs", "-XPUT", "http://"+theirs.api+"/v1/catalog/register", "-d", fmt.Sprintf(
				`{"Node": %[1]q, "Address": %[1]q, "Service": {"Service": "db", "Address": %[1]q, "Port": 5432, "Tags": ["sql"], "Meta": {"k": "v"}},
				"Check": {"Name": "health", "ServiceID": "db", "Status": "passing"}, "TaggedAddresses": {}, "NodeMeta": {}}`, ip)).Run() == nil
		})
	}
	ours.awaitPassing(t, "db", 2)

	sameValue := strings.Fields("Datacenter Address Port Tags Status ServiceName ServiceAddress ServicePort ServiceTags")
	for _, path := range []string{
		"health/service/db", "health/service/DB?passing&tag=SQL&stale&dc=dc1", "health/service/db?tag=sql&tag=other", "health/service/none",
		"catalog/service/db", "catalog/service/db?tag=other", "health/checks/db", "health/state/critical", "catalog/datacenters",
		"status/leader", "status/peers", "health/service/db?index=x", "health/service/db?stale&consistent",
	} {
		var values [2]any
		theirCode, theirBody := theirs.get(path)
		code, body := ours.get(path)
		if code != theirCode || code == http.StatusOK &&
			(json.Unmarshal([]byte(theirBody), &values[0]) != nil || json.Unmarshal([]byte(body), &values[1]) != nil) {
			t.Errorf("%s: got %d %s, want %d %s", path, code, body, theirCode, theirBody)
		}
		for _, d := range differences("", values[0], values[1], sameValue) {
			t.Errorf("%s: %s", path, d)
		}
	}
	for _, q := range []string{
		"db.service A", "db.service AAAA", "sql.db.service.dc1 A", "other.db.service A", "none.service A", "db.service.dc2 A",
		"_db._tcp.service A", "_db._other.service SRV", "7f000002.addr.dc1 A",
	} {
		name, qtype, _ := strings.Cut(q, " ")
		if got, want := ours.lookup(name+".consul", qtype), theirs.lookup(name+".consul", qtype); got != want {
			t.Errorf("%s: got %s, want %s", q, got, want)
		}
	}
	// Consul names the node instead if that has the service's address.
	if got := ours.lookup("_db._sql.service.consul", "SRV"); got != "NOERROR[7f000002.addr.dc1.consul.5432 7f000003.addr.dc1.consul.5432]" {
		t.Errorf("SRV records: %s", got)
	}
}

func TestConsul_GoClientAndPrometheus(t *testing.T) {
	t.Parallel()
	w, s, web := newFixture(t), newConsulServer(t), porttest.Free(t)
	w.up(s.flags()...)
	w.addTaggedService()
	s.await(t, "catalog/services", http.StatusOK, 1, `"db":["sql"]`)

	config := filepath.Join(w.data, "prometheus.yml")
	text := fmt.Sprintf("scrape_configs: [{job_name: consul, consul_sd_configs: [{server: '%s', tags: [sql], refresh_interval: 1s}]}]", s.api)
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	w.startCommand(exec.Command("consul-prometheus", "--config.file", config, "--storage.tsdb.path", t.TempDir(), "--web.listen-address", web))
	awaitTargets := func(n int) {
		t.Helper()
		eventually(t, fmt.Sprintf("Prometheus has %d targets", n), func() bool {
			_, body := route{web, web}.request(http.MethodGet, "/api/v1/targets?state=active")
			return strings.Count(body, `"__meta_consul_health":"passing"`) == n && strings.Contains(body, `"instance":"127.0.0.3:5432"`)
		})
	}
	awaitTargets(2)

	cmd := exec.Command("consul-go-client")
	cmd.Env = []string{"CONSUL_HTTP_ADDR=" + s.api}
	client := w.startCommand(cmd)
	for _, want := range []string{"agent dc1 local true", "tags [sql]", "counts 2 2 2 2 0", "501", "watching 127.0.0.2:5432=passing 127.0.0.3:5432=passing"} {
		client.waitFor(want)
	}
	w.must("set", "db", "endpoints=127.0.0.3:5432")
	client.waitFor("left 127.0.0.3:5432=passing")
	awaitTargets(1)
}

// Traefik polls every 15 s unless it watches.
func TestConsul_TraefikLosesNoRequestInADeploy(t *testing.T) {
	t.Parallel()
	for _, watch := range []string{"false", "true"} {
		t.Run("watch="+watch, func(t *testing.T) {
			t.Parallel()
			w, s, proxy := newFixture(t), newConsulServer(t), route{porttest.Free(t), "hello"}
			w.up(append(s.flags(), "--min-ready", "200ms")...)
			w.must("deploy", "hello", "--instances", "2", "--", testapp)
			w.must("set", "hello", "consulTags+=traefik.enable=true")
			s.awaitPassing(t, "hello", 2)
			s.await(t, "catalog/services", http.StatusOK, 1, `"hello":["traefik.enable=true"]`)
			w.startCommand(exec.Command("traefik", "--entrypoints.web.address="+proxy.address,
				"--providers.consulcatalog.endpoint.address="+s.api, "--providers.consulcatalog.watch="+watch,
				"--providers.consulcatalog.exposedbydefault=false", "--global.checknewversion=false", "--global.sendanonymoususage=false"))
			proxy.waitFor(t, http.StatusOK, rev1("hello"))
			old, load := w.status("hello").Instances, proxy.startLoad(t)
			w.must("deploy", "hello", "--", testapp2)
			proxy.waitFor(t, http.StatusOK, rev2("hello"))
			w.must("scale", "hello", "1")
			eventually(t, "the instances without traffic have stopped", func() bool {
				running := 0
				for _, i := range w.status("hello").Instances {
					if alive(i.Pid) && i.Pid != old[0].Pid && i.Pid != old[1].Pid {
						running++
					}
				}
				return running == 1
			})
			load.waitMore(20)
			load.finish()
		})
	}
}

func TestConsul_AgentAnswersFromDiskDuringOutage(t *testing.T) {
	t.Parallel()
	w, s := newFixture(t), newConsulServer(t)
	control := w.startControl()
	w.addTaggedService()
	w.must("set", "db", "aliases=[db.books.svc.cluster.local]")
	args := append([]string{"agent", "--name", "a1", "--control", w.api, "--data", filepath.Join(w.data, "machine"), "--ops", "127.0.0.1:0"}, s.flags()...)
	agent := w.start(append(args, "--token", w.token("agent"))...)
	check := func() {
		t.Helper()
		s.awaitPassing(t, "db", 2)
		s.await(t, "catalog/services", http.StatusOK, 1, `{"db":["sql"]}`)
		for _, name := range []string{"db.service.consul", "db.books.svc.cluster.local"} {
			eventually(t, name+" resolves", func() bool { return s.lookup(name, "A") == "NOERROR[127.0.0.2 127.0.0.3]" })
		}
	}
	check()
	s.awaitPassing(t, "other", 0)

	control.kill()
	agent.signal(os.Interrupt)
	if err := agent.wait(); err != nil {
		t.Fatal(err)
	}
	w.start(args...)
	check()
	s.await(t, "health/service/other", http.StatusServiceUnavailable, 1, "unreachable")
}

func TestConsul_SpringCloudRegistersAndDiscovers(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{
		"http": {"--spring.cloud.consul.discovery.health-check-path=/"},
		"ttl":  {"--spring.cloud.consul.discovery.heartbeat.enabled=true"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, s, address := newFixture(t), newConsulServer(t), porttest.Free(t)
			w.up(s.flags()...)
			w.addTaggedService()
			app := w.startCommand(exec.Command("spring-java", append([]string{
				"testdata/consul/App.java", "--spring.application.name=shop", "--server.address=127.0.0.1", "--server.port=" + portNumber(address),
				"--spring.cloud.consul.host=127.0.0.1", "--spring.cloud.consul.port=" + portNumber(s.api),
				"--spring.cloud.consul.discovery.hostname=127.0.0.1", "--spring.cloud.consul.discovery.query-passing=true",
			}, flags...)...))
			app.waitFor("Started App")
			for _, want := range []string{"db=http://127.0.0.3:5432", "shop=http://" + address} {
				route{address, address}.waitFor(t, http.StatusOK, want)
			}
			app.signal(syscall.SIGTERM) // Java keeps ignoring SIGINT if the tests run in the background
			s.await(t, "health/service/shop", http.StatusOK, 1, "[]")
		})
	}
}
