package compose

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// applyWithImage returns the template that a file gives its service named a, before and after the image is read.
func applyWithImage(t *testing.T, text, config string, deployed workload.Template) (assumed, final workload.Template, _ error) {
	t.Helper()
	app, problems := Translate(t.Context(), []File{writeProject(t, text)}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	file := parse(t, app.Manifests)
	var s manifest.Service
	if len(file.Jobs) > 0 {
		s = file.Jobs[0].Service
	} else {
		s = file.Services[0]
	}
	var base *pb.Service
	if deployed.IsContainer() {
		base = &pb.Service{Template: templatepb.TemplateProto(deployed)}
	}
	for range 2 { // as before and after an upload
		if err := app.Keep(&s, base); err != nil {
			t.Fatal(err)
		}
	}
	c := ImageChange{
		Name: s.Name, Deployed: deployed, Template: s.Template(""), OtherVolumes: []string{"shop-a-taken"},
		Fits: service.Desired{Instances: s.Instances}.CheckInstanceCount,
	}
	if err := json.Unmarshal([]byte(config), &c.Settings); err != nil {
		t.Fatal(err)
	}
	final, _, err := UseImage(c)
	return c.Template, final, err
}

func summarize(t workload.Template) string {
	var facts []string
	for _, v := range t.Volumes {
		facts = append(facts, v.Path+"="+v.Source())
	}
	if t.Container.Port != 0 {
		facts = append(facts, fmt.Sprint("port ", t.Container.Port))
	}
	if t.OnlyTunnel() && len(t.Container.Args) == 0 {
		facts = append(facts, "any port")
	}
	if p := t.Probes.Readiness; p.Type != "" {
		facts = append(facts, fmt.Sprint(p.Command, p.Period, t.ReadyTimeout))
	}
	return strings.Join(facts, "; ")
}

func TestUseImage(t *testing.T) {
	const (
		data   = `{"Volumes": {"/data/": {}}}`
		check  = `{"Healthcheck": {"Test": ["CMD-SHELL", "get localhost:80"], "StartPeriod": 600000000000}}`
		ports  = `{"ExposedPorts": {"22/tcp": {}, "53/udp": {}, "3000/tcp": {}, "9000/tcp": {}}}`
		db     = `, db: {image: postgres}`
		worker = `a: {image: a, command: work`
	)
	for name, c := range map[string]struct{ services, earlier, config, want string }{
		"a pool":             {worker + `}`, "", data, "/data=shop-a-data"},
		"a job":              {worker + `, x-fairlead: {kind: job}}`, "", data, "/data=shop-a-data"},
		"replicas":           {worker + `, scale: 2}`, "", data, "refused"},
		"a volume above":     {worker + `, volumes: [/srv]}`, "", `{"Volumes": {"/srv/x": {}}}`, "/srv=shop-a-srv"},
		"a volume below":     {worker + `, volumes: [/data/x]}`, "", data, "/data/x=shop-a-data-x; /data=shop-a-data"},
		"tmpfs":              {worker + `, tmpfs: /data}`, "", data, ""},
		"tmpfs above":        {worker + `, tmpfs: /srv}`, "", `{"Volumes": {"/srv/x": {}}}`, "/srv/x=shop-a-srv-x"},
		"ignored":            {worker + `, x-fairlead: {ignoreImageVolumes: [/data/]}}`, "", data, ""},
		"scratch":            {worker + `}`, "", `{"Volumes": {"/tmp": {}, "/var/log/a": {}, "/a/.cache": {}, "/sys/fs": {}, "/": {}}}`, ""},
		"a read-only root":   {worker + `, read_only: true}`, "", `{"Volumes": {"/tmp": {}}}`, "/tmp=shop-a-tmp"},
		"a taken name":       {worker + `}`, "", `{"Volumes": {"/taken": {}}}`, "refused"},
		"similar paths":      {worker + `}`, "", `{"Volumes": {"/x/y": {}, "/x-y": {}}}`, "refused"},
		"a later VOLUME":     {worker + `}`, "{}", data, "/data=shop-a-data"},
		"a dropped VOLUME":   {worker + `}`, data, "{}", "refused"},
		"Redis":              {`a: {image: redis}`, "", "{}", "/data=shop-a-data; port 6379"},
		"own web server":     {`a: {build: ., ports: [80], scale: 2, depends_on: [db]}` + db, "", data, "/data=shop-a-data, shared; port 80"},
		"own worker":         {`a: {build: ., command: work, depends_on: [db]}` + db, "", data, "/data=shop-a-data, shared"},
		"without a database": {`a: {build: ., ports: [80]}`, "", data, "/data=shop-a-data; port 80"},
		"others' web server": {`a: {image: a, ports: [80], depends_on: [db]}` + db, "", data, "/data=shop-a-data; port 80"},

		"HEALTHCHECK":           {`a: {image: a, ports: [80]}`, "", check, "port 80; [/bin/sh -c get localhost:80] 30s 12m0s"},
		"the file's timing":     {`a: {image: a, ports: [80], healthcheck: {interval: 10s}}`, "", check, "port 80; [/bin/sh -c get localhost:80] 10s 11m0s"},
		"the file's check":      {`a: {image: a, ports: [80], healthcheck: {test: [CMD, ok]}}`, "", check, "port 80; [ok] 30s 5m0s"},
		"disabled":              {`a: {image: a, ports: [80], healthcheck: {disable: true}}`, "", check, "port 80"},
		"a dropped check":       {`a: {image: a, ports: [80]}`, check, "{}", "port 80"},
		"a worker's check":      {worker + `}`, "", check, ""},
		"another program's":     {worker + `, ports: [81]}`, "", check, "port 81"},
		"EXPOSE":                {`a: {image: a}`, "", ports, "port 3000"},
		"a different EXPOSE":    {`a: {image: a}`, ports, `{"ExposedPorts": {"80/tcp": {}}}`, "port 80"},
		"a port for TLS":        {`a: {image: a}`, "", `{"ExposedPorts": {"4443/tcp": {}, "8080/tcp": {}}}`, "port 8080"},
		"no EXPOSE":             {`a: {image: a}`, "", "{}", "any port"},
		"a later EXPOSE":        {`a: {image: a}`, "{}", ports, "port 3000"},
		"public without EXPOSE": {`a: {image: a, x-fairlead: {public: true}}`, "", "{}", ""},
		"the file's port":       {`a: {image: a, expose: [9000]}`, "", ports, "port 9000"},
	} {
		t.Run(name, func(t *testing.T) {
			text := "services: {" + c.services + "}"
			var deployed workload.Template
			if c.earlier != "" {
				_, deployed, _ = applyWithImage(t, text, c.earlier, deployed)
			}
			_, first, err := applyWithImage(t, text, c.config, deployed)
			if err != nil && c.want == "refused" {
				return
			}
			if got := summarize(first); got != c.want || err != nil {
				t.Fatalf("got %q, %v; want %q", got, err, c.want)
			}
			if err := first.Validate(); err != nil {
				t.Error(err)
			}
			if assumed, second, _ := applyWithImage(t, text, c.config, first); !assumed.Equal(first) || !second.Equal(first) {
				t.Errorf("a second apply changes\n%+v to\n%+v and then\n%+v", first, assumed, second)
			}
		})
	}
}
