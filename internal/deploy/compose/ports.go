package compose

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// knownServer describes a well-known back end, for which Compose files declare no port, and which must not
// become public even if they publish one.
type knownServer struct {
	images   string // the last elements of their names
	port     int
	database bool // an application would keep its records there
}

var knownServers = []knownServer{
	{"postgres postgresql postgis pgvector pgvecto-rs pgautoupgrade timescaledb", 5432, true},
	{"mysql mysql-server mariadb percona percona-server", 3306, true},
	{"mongo mongodb mongodb-community-server", 27017, true},
	{"redis redis-stack redis-stack-server valkey keydb dragonfly", 6379, false},
	{"memcached", 11211, false},
	{"rabbitmq", 5672, false},
	{"nats", 4222, false},
	{"kafka cp-kafka", 9092, false},
	{"zookeeper cp-zookeeper", 2181, false},
	{"pgbouncer", 5432, true},
	{"cassandra", 9042, true},
	{"couchdb", 5984, true},
	{"clickhouse clickhouse-server", 8123, false},
	{"influxdb", 8086, false},
	{"elasticsearch opensearch", 9200, false},
	{"meilisearch", 7700, false},
	{"typesense", 8108, false},
	{"solr", 8983, false},
	{"qdrant", 6333, false},
	{"minio", 9000, false},
	{"smtp postfix", 25, false},
	{"mailhog mailpit maildev mailcatcher", 1025, false},
	{"gotenberg", 3000, false},
	{"tika", 9998, false},
	{"immich-machine-learning", 3003, false},
}

// imageName returns the last element of an image's repository.
func imageName(image string) string {
	image, _, _ = strings.Cut(image, "@")
	name, _, _ := strings.Cut(path.Base(image), ":")
	return name
}

func findServer(image string) knownServer {
	for _, s := range knownServers {
		if hasWord(s.images, imageName(image)) {
			return s
		}
	}
	return knownServer{}
}

// undeclaredDataDir returns where the server keeps its data, for the images that may declare no VOLUME.
func (s knownServer) undeclaredDataDir(image string) string {
	const redis = 6379
	switch {
	case s.port != 0 && strings.Contains(image, "bitnami"):
		return "/bitnami"
	case s.port == redis:
		return "/data"
	}
	return ""
}

const (
	// adminImages give their visitors access to data, often without a login.
	adminImages = "adminer flower kibana mongo-express pgadmin4 pgweb phpmyadmin redis-commander redisinsight"
	// otherPorts are the usual ports of protocols other than HTTP, and of debuggers.
	otherPorts = "21 22 25 53 110 143 389 443 465 587 636 993 995 1025 1433 1521 1883 2181 2222 2345 3306 4222 5005 5432 " +
		"5671 5672 6379 6432 7687 8443 8883 9042 9092 9200 9229 9300 11211 26257 27017"
)

var (
	// clientCommand matches the commands that use a server's image only for its tools.
	clientCommand = naming.LazyRegexp(`\b(psql|pg_dump|pg_dumpall|mysqldump|mariadb-dump|mongodump|mongosh|\w+-cli|mc|sleep)\b`)
	localPort     = naming.LazyRegexp(`(?:localhost|127\.0\.0\.1):(\d+)`)
)

func looksLikeHTTP(p types.ServicePortConfig) bool {
	switch {
	case p.Protocol == "udp":
		return false
	case p.AppProtocol != "":
		return hasWord("http http2 h2c grpc", p.AppProtocol)
	}
	return !hasWord(otherPorts, strconv.Itoa(int(p.Target))) && !hasWord(otherPorts, p.Published)
}

// webPorts returns the published ports of w that appear to carry plain HTTP, beginning with the likeliest.
func (w *draft) webPorts() (ports []types.ServicePortConfig) {
	for _, p := range w.Ports {
		switch {
		case !looksLikeHTTP(p) || w.server.port != 0 || w.kind == workload.JobWorkload:
		case p.Published == "80":
			ports = slices.Insert(ports, 0, p)
		default:
			ports = append(ports, p)
		}
	}
	return ports
}

// declaredPorts returns the TCP ports that w publishes or exposes.
func (w *draft) declaredPorts() (ports []int) {
	for _, p := range w.Ports {
		if p.Protocol != "udp" {
			ports = append(ports, int(p.Target))
		}
	}
	for _, text := range w.Expose {
		first, _, _ := strings.Cut(strings.TrimSuffix(text, "/tcp"), "-")
		if port, err := strconv.Atoi(first); err == nil {
			ports = append(ports, port)
		}
	}
	return ports
}

// hintedPort returns the port that w tells a reverse proxy, its program or its health check, or zero.
func (w *draft) hintedPort() int {
	env := w.Environment.ToMapping()
	var hints []string
	for _, key := range slices.Sorted(maps.Keys(w.Labels)) {
		if strings.HasSuffix(strings.ToLower(key), ".loadbalancer.server.port") {
			hints = append(hints, w.Labels[key])
		}
	}
	hints = append(hints, env["VIRTUAL_PORT"])
	if w.HealthCheck != nil {
		if m := localPort().FindStringSubmatch(strings.Join(w.HealthCheck.Test, " ")); m != nil {
			hints = append(hints, m[1])
		}
	}
	port, _ := strconv.Atoi(cmp.Or(append(hints, env["PORT"])...))
	return port
}

// runsDefault reports whether w runs a published image as it is, which suggests a server rather than a worker.
func (t *translator) runsDefault(w *draft) bool {
	return len(w.commandLine()) == 0 && t.buildOf(w) == nil && w.kind != workload.JobWorkload && w.server.port == 0
}

// expectsProxy reports whether w appears to be a web server that publishes no port. Unless it says so,
// it must be the only candidate in a project that publishes none.
func (t *translator) expectsProxy(w *draft) bool {
	rival := func(o *draft) bool { return len(o.webPorts()) > 0 || o != w && t.runsDefault(o) }
	return len(w.Ports) == 0 && (w.hasProxyLabels() || w.Environment["VIRTUAL_HOST"] != nil ||
		t.runsDefault(w) && !slices.ContainsFunc(t.workloads, rival))
}

// choosePort decides whether w is a service or a pool, and a service's main port, protocol and visibility.
func (t *translator) choosePort(w *draft) {
	calls, web, declared := callsTo(w), t.preferOpenPorts(w, w.webPorts()), w.declaredPorts()
	var called, surelyCalled int
	var calledByHTTP bool
	for _, c := range calls {
		called, calledByHTTP = cmp.Or(called, c.port), calledByHTTP || c.scheme == "http"
		isUsualPort := c.port != 0 && c.port == w.server.port
		if c.certain && (surelyCalled == 0 || isUsualPort) {
			surelyCalled = c.port
		}
	}
	hostNames, _ := w.ext.Settings["hostNames"].([]any)
	wantsPublic := *cmp.Or(w.ext.Public, new(len(hostNames) > 0))
	expectsProxy := t.expectsProxy(w)
	serves := w.ext.Kind == "service" || wantsPublic || expectsProxy || w.ext.Port+w.server.port+len(declared)+len(calls) > 0 ||
		t.runsDefault(w) && t.hasDependent(w, "")
	podWorker := !serves && w.asksForPods() && !t.hasDependent(w, "")
	if w.kind != workload.JobWorkload && (w.ext.Kind == "pool" || podWorker) {
		w.kind = workload.PoolWorkload
	}
	if w.kind != workload.ServiceWorkload {
		t.reportUnserved(w)
		return
	}
	if !serves {
		w.mayBeWorker, w.protocol = true, view.TCP
		t.reportUnserved(w)
		return
	}

	switch {
	case w.ext.Port != 0:
		w.port = w.ext.Port
	case len(web) > 0:
		i := slices.IndexFunc(web, func(p types.ServicePortConfig) bool { return int(p.Target) == surelyCalled })
		w.port = int(web[max(i, 0)].Target)
	case w.server.port != 0 && (len(declared) == 0 || slices.Contains(declared, w.server.port)):
		w.port = cmp.Or(surelyCalled, w.server.port)
	default:
		w.port = cmp.Or(called, cmp.Or(declared...), w.hintedPort())
	}
	web = slices.DeleteFunc(web, func(p types.ServicePortConfig) bool { return int(p.Target) != w.port })
	if w.public = wantsPublic; w.ext.Public == nil && !wantsPublic {
		w.public = t.publishes(w, web)
	}
	switch {
	case len(web) > 0 && web[0].AppProtocol != "":
		w.protocol = view.Protocol(strings.Replace(web[0].AppProtocol, "h2c", "http2", 1))
	case len(web) > 0 || w.public || w.server.port == 0 && (calledByHTTP || expectsProxy):
		w.protocol = view.HTTP
	default:
		w.protocol = view.TCP // which carries any protocol
	}
	if w.port == 0 && calledByHTTP {
		w.defaultPort = httpPort
	}
	w.mayListenAnywhere = w.port == 0 && w.protocol == view.HTTP && !w.public && len(calls) == 0 && !w.asksForPods()
	if w.port == 0 && w.defaultPort == 0 && w.protocol != view.TCP && !w.mayListenAnywhere {
		t.add(manifest.Differs, w.at(""), "declares no port, so it must listen on one that its image exposes, or else on $PORT; "+
			"otherwise add expose")
	}
	if expectsProxy && len(calls) == 0 && !w.public && w.ext.Public == nil {
		t.add(manifest.Differs, w.at(""), "publishes no port, so it is private; to serve it through gateways, set x-fairlead.hostNames")
	}
	t.reportUnserved(w)
}

// reportUnserved reports the published ports that gateways do not serve.
func (t *translator) reportUnserved(w *draft) {
	var further, udp []string
	for _, p := range w.Ports {
		if number := strconv.Itoa(int(p.Target)); p.Protocol == "udp" {
			udp = append(udp, number)
		} else if int(p.Target) != w.port {
			further = append(further, number)
		}
	}
	switch {
	case len(udp) > 0 && len(w.declaredPorts()) == 0:
		t.refuse(w.at("ports"), "UDP", "")
	case len(udp) > 0:
		t.add(manifest.NoEffect, w.at("ports"), "%s/udp has no effect: only TCP is forwarded", strings.Join(slices.Compact(udp), ", "))
	}
	switch {
	case len(further) == 0:
	case w.kind != workload.ServiceWorkload:
		t.add(manifest.NoEffect, w.at("ports"), "has no effect: a %s has no port", w.kind.Noun())
	case w.public:
		t.add(manifest.Differs, w.at("ports"), "only the application can call %s: gateways serve one port, here %d, and terminate TLS; "+
			"x-fairlead.port selects another", strings.Join(slices.Compact(further), ", "), w.port)
	}
}
