package kubernetes

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

// The initial objects of every script. Their report is "web[a/0/8080 b/0/8080]".
const baseScript = `
	service shop/web name=web age=2
	pod shop/a
	pod shop/b
	slice shop/web-1 endpoints=a,b
	list`

// TestCluster_Scripts runs one command per line. "KIND NAMESPACE/NAME OPTION..." stores an object (see
// parseObject), "list" lists all objects again, "failover" does so under a new leader, and
// "=> STATE" checks the reports (see recorder.String). "unwatched" changes an object without an event.
// "select JSON" replaces the selections, "template TEXT" sets the name template, and "wait" lets
// replacementWait pass.
func TestCluster_Scripts(t *testing.T) {
	for name, script := range map[string]string{
		"readiness": `
			slice shop/web-1 endpoints=a?,b
			=> web[a/0/8080? b/0/8080]
			pod shop/b unready
			=> web[a/0/8080? b/0/8080?]`,
		"publishNotReadyAddresses": `
			service shop/web name=web publishUnready
			pod shop/a unready
			=> web[a/0/8080 b/0/8080]
			pod shop/a terminating
			=> web[a/0/8080! b/0/8080]`,
		"termination": `
			pod shop/a terminating
			slice shop/web-1 endpoints=a,b!
			=> web[a/0/8080! b/0/8080!]
			pod shop/a deleted
			=> web[b/0/8080! -a]
			pod shop/b failed
			=> web[-b]`,
		"restart": `
			pod shop/a restarts=1
			pod shop/b sidecarRestarts=1
			=> web[a/1/8080 b/0/8080]`,
		"slice before pod": `
			slice shop/web-1 endpoints=a,b,c
			=> web[a/0/8080 b/0/8080]
			pod shop/c
			=> web[a/0/8080 b/0/8080 c/0/8080]`,
		"moves between slices": `
			slice shop/web-2 endpoints=b?
			=> web[a/0/8080 b/0/8080]
			slice shop/web-1 endpoints=
			=> web[a/0/8080 b/0/8080?]`,
		"deleted slice": `
			slice shop/web-1 deleted
			list
			=> web[a/0/8080 b/0/8080]
			pod shop/a unready
			pod shop/b deleted
			=> web[a/0/8080? -b]`,
		"deselected pods": `
			slice shop/web-1 endpoints=
			pod shop/a app=debug
			=> web[b/0/8080]
			service shop/web name=web app=we
			=> web[]`,
		"dual stack": `
			slice shop/web-6 endpoints=a,b ipv6
			slice shop/web-1 deleted
			=> web[a/0/8080 b/0/8080]
			addresses 10.0.0.97:8080 10.0.0.98:8080
			service shop/web name=web ipv6
			addresses [fd00::61]:8080 [fd00::62]:8080`,
		"no selector": `
			service shop/web name=web noSelector
			slice shop/web-1 endpoints=10.1.1.1,10.1.1.2?
			=> web[shop.web/10.1.1.1:8080 shop.web/10.1.1.2:8080?]
			slice shop/web-1 endpoints=fd00::1 ipv6
			=> web[shop.web/[fd00::1]:8080]
			service shop/web name=web noSelector ports=renamed port=http
			slice shop/web-1 endpoints=fd00::1 ipv6 ports=renamed
			=> web[shop.web/[fd00::1]:8080 Misconfigured]
			service shop/web name=web noSelector ports=renamed
			slice shop/web-1 deleted
			=> web[]`,
		"ports": `
			service shop/web name=web ports=http,admin port=admin
			=> web[a/0/8080 b/0/8080]
			slice shop/web-1 endpoints=a,b ports=http,admin
			=> web[a/0/8081 b/0/8081]
			service shop/web name=web ports=http,admin port=80
			=> web[a/0/8080 b/0/8080]`,
		"protocols": `
			protocol
			service shop/web name=web appProtocol=kubernetes.io/h2c
			protocol http2
			service shop/web name=web appProtocol=example.com/custom
			protocol
			slice shop/web-1 endpoints=a,b ports=grpc-api
			service shop/web name=web ports=grpc-api
			protocol grpc
			slice shop/web-1 endpoints=a,b ports=grpc-api appProtocol=https
			protocol tcp
			service shop/web name=web ports=grpc-api appProtocol=HTTP
			protocol http
			slice shop/web-1 endpoints=a,b ports=grpc-web,tcp
			service shop/web name=web ports=grpc-web
			protocol
			service shop/web name=web ports=tcp
			protocol`,
		"invalid edits remove nothing": `
			service shop/web name=web ports=admin,http
			slice shop/web-1 endpoints=a,b? ports=admin,http
			=> web[a/0/8081 b/0/8081? Misconfigured]
			failover
			=> web[a/0/8081 b/0/8081? Misconfigured]
			service shop/web name=Not_Valid
			failover
			=> web[a/0/8081 b/0/8081?] shop/web:Misconfigured
			service shop/web name=web
			=> web[a/0/8081 b/0/8081?]`,
		"invalid from the start": `
			service shop/db name=Not_Valid
			service shop/api name=api port=missing
			slice shop/api-1 endpoints=a ports=
			=> api[Misconfigured] web[a/0/8080 b/0/8080] shop/db:Misconfigured
			service shop/db deleted
			service shop/api
			=> web[a/0/8080 b/0/8080]`,
		"renamed and removed": `
			service shop/web name=store
			=> store[a/0/8080 b/0/8080]
			service shop/web
			=>`,
		"Services of one namespace share a name": `
			pod shop/c app=canary
			service shop/canary name=web app=canary
			slice shop/canary-1 endpoints=b,c
			=> web[a/0/8080 b/0/8080 c/0/8080]`,
		"namespaces are reported oldest first": `
			pod other/x
			slice other/web-1 endpoints=x
			service other/web name=web age=9
			namespaces other shop
			=> web[a/0/8080 b/0/8080 x/0/8080]
			service other/web name=web age=1
			failover
			namespaces shop other
			service shop/web deleted
			wait
			namespaces other`,
		"an annotated Service is replaced": `
			service shop/web deleted
			slice shop/web-1 deleted
			=> web[a/0/8080 b/0/8080 NotFound]
			service shop/web name=web
			wait
			=> web[a/0/8080 b/0/8080]
			service shop/web deleted
			pod shop/a deleted
			=> web[b/0/8080 -a NotFound]
			wait
			=>`,
		"a deleted Service leaves at once if another has its name": `
			pod shop/c app=canary
			service shop/canary name=web app=canary
			slice shop/canary-1 endpoints=c
			service shop/canary deleted
			=> web[a/0/8080 b/0/8080]`,
		"the annotation stands in for an unknown declared port": `
			service shop/web name=web ports=http,admin port=http
			select {"web": {"sources": [{}], "ports": [{"name": "admn", "port": 9091}]}}
			=> web[a/0/8080 b/0/8080 Misconfigured]
			service shop/web name=web
			=> web[a/0/8080 b/0/8080]`,
		"labels split a Service": `
			pod shop/b revision=v2
			select {"web": {"sources": [{"name": "old", "labels": {"pod-template-hash": "v1"}}, {"name": "new", "labels": {"pod-template-hash": "v2"}}]}}
			=> web[old:a/0/8080 new:b/0/8080]
			pod shop/a revision=v2
			pod shop/b revision=v3
			=> web[new:a/0/8080 (shop/b has pod-template-hash=v3)]
			pod shop/b revision=v3 unready
			=> web[new:a/0/8080]
			pod shop/b revision=v3
			select {}
			=> web[a/0/8080 b/0/8080]`,
		"a named Service needs no annotation, and may feed several services": `
			select {"api": {"sources": [{"name": "p", "namespace": "shop", "service": "web"}]}}
			=> api[p:a/0/8080 p:b/0/8080] web[a/0/8080 b/0/8080]
			service shop/web
			pod shop/a deleted
			=> api[p:b/0/8080 -a]
			select {}
			=>`,
		"a named Service is replaced": `
			select {"web": {"sources": [{"name": "p", "namespace": "shop", "service": "web"}]}}
			service shop/web deleted
			slice shop/web-1 deleted
			=> web[p:a/0/8080 p:b/0/8080 NotFound]
			select {"web": {"sources": [{"name": "q", "namespace": "shop", "service": "web"}, {"name": "r", "namespace": "shop", "service": "typo"}]}}
			failover
			=> web[q:a/0/8080 q:b/0/8080 NotFound NotFound]
			select {"web": {"sources": [{"name": "q", "namespace": "shop", "service": "web"}]}}
			pod shop/b deleted
			=> web[q:a/0/8080 -b NotFound]
			service shop/web
			=> web[q:a/0/8080]
			pod shop/a ip=10.9.9.9
			=> web[]`,
		"a new leader does not inherit a reassigned address": `
			select {"web": {"sources": [{"name": "p", "namespace": "shop", "service": "web"}]}}
			service shop/web deleted
			slice shop/web-1 deleted
			unwatched pod shop/a ip=10.9.9.9
			failover
			=> web[p:b/0/8080 NotFound]`,
		"declared ports": `
			service shop/web name=web ports=http,admin,stats
			slice shop/web-1 endpoints=a ports=http,admin,stats
			pod shop/b deleted
			select {"web": {"sources": [{}], "ports": [{"name": "admin", "port": 80}, {"name": "stats", "port": 80}, {"name": "x", "port": 80}]}}
			=> web[a/0/8081,stats=8082&x=8080]
			select {"web": {"sources": [{"ports": {"x": "admin"}}], "ports": [{"name": "main", "port": 82}, {"name": "x", "port": 80}]}}
			=> web[a/0/8082,x=8081]
			service shop/web name=web ports=http,admin,stats port=http
			=> web[a/0/8082,x=8081]
			select {"web": {"sources": [{"port": "stats", "ports": {"x": "admin"}}], "ports": [{"name": "main", "port": 82}, {"name": "x", "port": 80}]}}
			=> web[a/0/8082,x=8081]
			service shop/web name=web ports=http,one,two
			slice shop/web-1 endpoints=a ports=http,one,two
			failover
			=> web[a/0/8082,x=8081 Misconfigured]`,
		"named Services do not collide": `
			service other/web name=web age=9
			select {"api": {"sources": [{"name": "p", "namespace": "other", "service": "web"}]}}
			namespaces shop other
			selected other
			select {}
			namespaces other shop
			selected`,
		"name template": `
			template {name}-{namespace}
			service other/web name=web
			service other/long name=a-name-that-is-valid-but-too-long-with-its-suffix
			list
			=> web-other[] web-shop[a/0/8080 b/0/8080] other/long:Misconfigured`,
		"a listing confirms no exit": `
			unwatched pod shop/a deleted
			list
			=> web[b/0/8080]
			unwatched service shop/web deleted
			list
			=> web[b/0/8080 NotFound]
			wait
			=>`,
		"a new leader waits for a replacement too": `
			service shop/web deleted
			slice shop/web-1 deleted
			failover
			=> web[a/0/8080 b/0/8080 NotFound]
			pod shop/a unready
			failover
			=> web[a/0/8080? b/0/8080 NotFound]
			service shop/web name=web
			=> web[a/0/8080? b/0/8080]
			wait
			=> web[a/0/8080? b/0/8080]
			unwatched service shop/web deleted
			unwatched pod shop/a ip=10.9.9.9
			failover
			=> web[b/0/8080 NotFound]
			wait
			failover
			=>`,
		"a new leader waits for each group and namespace": `
			pod shop/b revision=v2
			pod other/x
			slice other/web-1 endpoints=x
			service other/web name=web
			select {"web": {"sources": [{"name": "old", "labels": {"pod-template-hash": "v1"}}, {"name": "new", "labels": {"pod-template-hash": "v2"}}]}}
			service shop/web deleted
			failover
			namespaces shop other
			=> web[old:a/0/8080 new:b/0/8080 old:x/0/8080 NotFound NotFound]
			service shop/next name=web app=none
			=> web[old:x/0/8080]`,
		"a new leader waits for a Service without a selector": `
			service shop/web name=web noSelector
			slice shop/web-1 endpoints=10.1.1.1
			service shop/web deleted
			failover
			addresses 10.1.1.1:8080
			wait
			=>`,
		"a listing does not end the wait for a replacement": `
			service shop/web deleted
			slice shop/web-1 deleted
			list
			=> web[a/0/8080 b/0/8080 NotFound]
			service shop/web name=web
			list
			wait
			=> web[a/0/8080 b/0/8080]`,
	} {
		t.Run(name, func(t *testing.T) { runScript(t, baseScript+script) })
	}
}

func runScript(t *testing.T, script string) (*cluster, *recorder) {
	r := newRecorder()
	c, objects := newCluster(r), map[string]runtime.Object{}
	for line := range strings.Lines(script) {
		line, unwatched := strings.CutPrefix(strings.TrimSpace(line), "unwatched ")
		command, rest, _ := strings.Cut(line, " ")
		switch command {
		case "":
		case "=>":
			if got := r.String(); got != rest {
				t.Fatalf("got  %s\nwant %s", got, rest)
			}
		case "addresses":
			var all []string
			for _, in := range r.services["web"].Instances {
				all = append(all, in.Address)
			}
			if strings.Join(all, " ") != rest {
				t.Fatalf("got %v, want %s", all, rest)
			}
		case "protocol":
			if got := r.services["web"].Instances[0].Protocol; string(got) != rest {
				t.Fatalf("got protocol %q, want %q", got, rest)
			}
		case "namespaces":
			if got := strings.Join(r.services["web"].Namespaces, " "); got != rest {
				t.Fatalf("got namespaces %s, want %s", got, rest)
			}
		case "selected":
			if got := strings.Join(r.services["web"].Selected, " "); got != rest {
				t.Fatalf("got selected namespaces %s, want %s", got, rest)
			}
		case "wait":
			c.expireDeleted(time.Now().Add(replacementWait))
		case "template":
			c.nameTemplate = rest
		case "select":
			var selections orchestrator.Selections
			if err := json.Unmarshal([]byte(rest), &selections); err != nil {
				t.Fatal(err)
			}
			c.setSelections(selections)
		case "failover":
			selections := c.selections
			c = newCluster(r)
			c.setSelections(selections)
			clear(r.problems)
			fallthrough
		case "list":
			var listing []change
			for _, o := range objects {
				listing = append(listing, changeFor(o, false))
			}
			c.replace(listing)
		default:
			o, deleted := parseObject(line), strings.HasSuffix(line, " deleted")
			key := command + strings.Fields(rest)[0]
			if objects[key] = o; deleted {
				delete(objects, key)
			}
			if !unwatched && r.replaces > 0 {
				changeFor(o, deleted)(c)
				c.flush()
			}
		}
	}
	return c, r
}

// parseObject builds a Service, EndpointSlice or Pod. A pod's UID is its name, and the slice NAME-N
// belongs to the Service NAME. Service ports count from 80, and their targets from 8080.
func parseObject(line string) runtime.Object {
	fields, options := strings.Fields(line), map[string]string{"app": "web", "ports": "http"}
	for _, f := range fields[2:] {
		key, value, _ := strings.Cut(f, "=")
		options[key] = value
	}
	has := func(key string) bool { _, ok := options[key]; return ok }
	number := func(key string) int32 { n, _ := strconv.Atoi(options[key]); return int32(n) }
	namespace, name, _ := strings.Cut(fields[1], "/")
	meta := metav1.ObjectMeta{Namespace: namespace, Name: name, UID: types.UID(name), ResourceVersion: "1"}
	app, ports := map[string]string{"app": options["app"]}, strings.Split(options["ports"], ",")

	switch fields[0] {
	case "service":
		s := &corev1.Service{ObjectMeta: meta, Spec: corev1.ServiceSpec{PublishNotReadyAddresses: has("publishUnready")}}
		s.UID, s.CreationTimestamp = types.UID(namespace+"."+name), metav1.Unix(int64(100-number("age")), 0)
		s.Annotations, s.Spec.ClusterIP = map[string]string{}, options["clusterIP"]
		for option, annotation := range map[string]string{"name": serviceAnnotation, "port": portAnnotation} {
			if has(option) {
				s.Annotations[annotation] = options[option]
			}
		}
		for i, port := range ports {
			s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: port, Port: int32(80 + i), AppProtocol: new(options["appProtocol"])})
		}
		s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: "udp", Port: 53, Protocol: corev1.ProtocolUDP})
		if !has("noSelector") {
			s.Spec.Selector = app
		}
		if has("ipv6") {
			s.Spec.IPFamilies = []corev1.IPFamily{corev1.IPv6Protocol, corev1.IPv4Protocol}
		}
		return s
	case "slice":
		s := &discoveryv1.EndpointSlice{ObjectMeta: meta, AddressType: discoveryv1.AddressTypeIPv4}
		s.Labels = map[string]string{discoveryv1.LabelServiceName: strings.Split(name, "-")[0]}
		if has("ipv6") {
			s.AddressType = discoveryv1.AddressTypeIPv6
		}
		for i, port := range ports {
			s.Ports = append(s.Ports, discoveryv1.EndpointPort{Name: &port, Port: new(int32(8080 + i)), AppProtocol: new(options["appProtocol"])})
		}
		for text := range strings.FieldsSeq(strings.ReplaceAll(options["endpoints"], ",", " ")) {
			target := strings.TrimRight(text, "?!")
			e := discoveryv1.Endpoint{
				Addresses: []string{target}, Zone: new("zone-a"),
				Conditions: discoveryv1.EndpointConditions{Ready: new(target == text), Terminating: new(strings.HasSuffix(text, "!"))},
			}
			if len(target) == 1 {
				e.TargetRef = &corev1.ObjectReference{Kind: "Pod", Namespace: namespace, UID: types.UID(target)}
				e.Addresses[0] = netip.AddrFrom4([4]byte{10, 0, 0, target[0]}).String()
				if has("ipv6") {
					e.Addresses[0] = netip.AddrFrom16([16]byte{0: 0xfd, 15: target[0]}).String()
				}
			}
			s.Endpoints = append(s.Endpoints, e)
		}
		return s
	}
	p := &corev1.Pod{ObjectMeta: meta}
	p.Status.PodIP = cmp.Or(options["ip"], netip.AddrFrom4([4]byte{10, 0, 0, name[0]}).String())
	p.Labels = map[string]string{"app": options["app"], "pod-template-hash": cmp.Or(options["revision"], "v1")}
	p.Spec.Containers = []corev1.Container{{Name: "app", Ports: []corev1.ContainerPort{{ContainerPort: 8080}}}, {Name: "sidecar"}}
	p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "app", RestartCount: number("restarts")}, {Name: "sidecar", RestartCount: number("sidecarRestarts")}}
	if has("deployment") {
		p.CreationTimestamp = metav1.Unix(int64(100-number("age")), 0)
		p.OwnerReferences = []metav1.OwnerReference{{Kind: "ReplicaSet", Name: options["deployment"] + "-" + options["revision"], Controller: new(true)}}
	}
	if !has("unready") {
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	}
	if has("terminating") {
		p.DeletionTimestamp = new(metav1.Unix(1, 0))
	}
	if has("failed") {
		p.Status.Phase = corev1.PodFailed
	}
	return p
}

func TestCluster_EventsAffectOnlyTheirService(t *testing.T) {
	c, r := runScript(t, baseScript+`
		pod shop/a
		pod shop/c
		service shop/plain
		slice shop/plain-1 endpoints=a,c
		pod shop/c deleted`)
	if r.updates != 0 {
		t.Errorf("got %d updates for irrelevant events", r.updates)
	}
	want := orchestrator.Instance{Key: "a/0/8080", Workload: "a", Namespace: "shop", Name: "shop/a", Address: "10.0.0.97:8080", Zone: "zone-a", Revision: "v1", Ephemeral: true, Ready: true}
	if got := r.services["web"].Instances[0]; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for _, line := range []string{"service shop/web", "service shop/plain", "slice shop/web-1", "slice shop/plain-1", "pod shop/a", "pod shop/b"} {
		changeFor(parseObject(line), true)(c)
	}
	c.expireDeleted(time.Now().Add(replacementWait))
	if n := len(c.services) + len(c.awaited) + len(c.slices) + len(c.pods) + len(c.slicesOf) + len(c.groupsOf) + len(c.groups) + len(c.annotated); n != 0 {
		t.Errorf("%d entries remain after all objects were deleted: %+v", n, c)
	}
}
