package kubernetes

import (
	"fmt"
	"testing"
)

func TestCluster_ReportsTemplates(t *testing.T) {
	script := `
		service shop/web name=web
		pod shop/a deployment=web revision=z age=9
		pod shop/b deployment=web revision=z age=9
		slice shop/web-1 endpoints=a,b
		list`
	for _, step := range []struct{ lines, want string }{
		{"", "map[shop/web:[{z 2 2 0}]]"},
		{"pod shop/c deployment=web revision=y age=5 unready", "map[shop/web:[{z 2 2 0} {y 1 0 0}]]"}, // it is in no slice yet
		{"pod shop/c deployment=web revision=y age=5 unready restarts=3", "map[shop/web:[{z 2 2 0} {y 1 0 1}]]"},
		{"pod shop/d deployment=other revision=x", "map[shop/web:[{z 2 2 0} {y 1 0 1}]]"},
		// The old template stays the first, although its only pod is now the youngest.
		{
			"pod shop/e deployment=web revision=z age=1\nslice shop/web-1 endpoints=c,e\npod shop/a deleted\npod shop/b deleted\nlist",
			"map[shop/web:[{z 1 1 0} {y 1 0 1}]]",
		},
		{"pod shop/e deployment=web revision=z age=1 terminating", "map[shop/web:[{y 1 0 1}]]"},
		{`select {"web": {"Sources": [{"name": "s", "namespace": "shop", "service": "web", "labels": {"app": "web"}}]}}`, "map[]"},
	} {
		script += "\n" + step.lines
		if _, r := runScript(t, script); fmt.Sprint(r.services["web"].Templates) != step.want {
			t.Fatalf("after %q: got %v, want %s", step.lines, r.services["web"].Templates, step.want)
		}
	}
}

func TestCluster_ReportsServiceAddresses(t *testing.T) {
	const service, none = "service shop/web name=web clusterIP=10.96.0.5", "{  map[] false}"
	for lines, want := range map[string]string{
		service: "{web.shop.svc.cluster.local 10.96.0.5:80 map[] true}",
		"service shop/web name=web clusterIP=None": none,
		service + " noSelector":                    none,
		service + "\n" + `select {"web": {"Sources": [{"name": "s", "namespace": "shop", "service": "web", "labels": {"app": "web"}}]}}`: none,
		service + " ports=http,admin port=http\nslice shop/web-1 endpoints=a,b ports=http,admin\n" +
			`select {"web": {"Sources": [{}], "Ports": [{"name": "http"}, {"name": "admin"}]}}`: "{web.shop.svc.cluster.local 10.96.0.5:80 map[admin:81] true}",
	} {
		_, r := runScript(t, baseScript+"\n"+lines)
		if got := fmt.Sprint(r.services["web"].Instances[0].Ports.Decode().Service); got != want {
			t.Errorf("after %q: got %s, want %s", lines, got, want)
		}
	}
}

func TestPortLeadingTo_PrefersThePodsNumber(t *testing.T) {
	s := &service{ports: []servicePort{{name: "http", number: 80}, {name: "direct", number: 8080}}}
	for target, want := range map[uint16]uint16{8080: 8080, 9090: 80} { // that of the port direct
		sl := &slice{ports: []slicePort{{name: "http", number: 8080}, {name: "direct", number: target}}}
		if number, same := s.portLeadingTo(sl, "http"); number != want || same != (want == 8080) {
			t.Errorf("with the target %d: got %d, %t; want %d", target, number, same, want)
		}
	}
}
