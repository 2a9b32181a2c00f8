package compose

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func translateWeb(t *testing.T, settings string) (*Application, []manifest.Problem) {
	project := writeProject(t, "services:\n  db: {image: postgres}\n  web: {image: app, ports: ['80:80'], "+settings+"}\n"+
		"volumes: {data: {}}\nsecrets: {key: {external: true}}\n-- raw.env --\nA=\"$B\"\n-- conf/a --\na\n")
	return Translate(t.Context(), []File{project}, Options{Application: "shop"})
}

func webTemplate(t *testing.T, manifests []byte) (workload.Template, *pb.DeployRequest) {
	t.Helper()
	services := parse(t, manifests).Services
	web := services[len(services)-1]
	req, err := web.Request(nil, "", false)
	if err != nil {
		t.Fatal(err)
	}
	return web.Template(""), req
}

func TestTranslate_AppliesOptions(t *testing.T) {
	app, problems := translateWeb(t, `hostname: node1, init: true, stop_signal: SIGINT, tmpfs: ["/scratch:size=1m,noexec", /run],
    volumes: [{type: tmpfs, target: /long, tmpfs: {size: 2m, mode: 0700}}, "data:/data:nocopy",
      {type: volume, source: data, target: /again, x-fairlead: {backupCommand: dump}}], env_file: [{path: raw.env, format: raw}],
    secrets: [{source: key, uid: "103", gid: "104", mode: 0440}], healthcheck: {test: check, start_interval: 7s}`)
	if app == nil {
		t.Fatal(problems)
	}
	web, req := webTemplate(t, app.Manifests)
	got := fmt.Sprintln(web.Container.Hostname, web.Container.Init, web.Container.StopSignal, web.Container.Tmpfs, web.Volumes[0].NoCopy,
		web.FileAccess("/run/secrets/key"), web.Probes.Readiness.StartInterval, web.Env["A"])
	const want = "node1 true SIGINT map[/long:rw,size=2097152,mode=0700 /run:rw /scratch:size=1m,noexec] true {103:104 -r--r-----} 7s \"$B\"\n"
	if got != want {
		t.Errorf("got  %swant %s", got, want)
	}
	if _, command := web.BackupCommand(web.Volumes[0].Name); command != "dump" {
		t.Errorf("the backup command is %q", command)
	}
	var exported bytes.Buffer
	req.Template.Metadata = nil
	if err := manifest.Export(&exported, &pb.Service{Service: "shop-web", Instances: 1, Template: req.GetTemplate()}, nil); err != nil {
		t.Fatal(err)
	}
	web.Metadata = workload.Metadata{}
	if again, _ := webTemplate(t, exported.Bytes()); !again.Equivalent(web) {
		t.Errorf("the export has other settings:\n%s", &exported)
	}
}

func TestTranslate_RefusesOptions(t *testing.T) {
	for settings, field := range map[string]string{
		`tmpfs: ["/scratch:suid"]`:                    "tmpfs",
		`volumes: ["./conf:/conf:ro,rshared"]`:        "volumes[0].bind.propagation",
		`volumes: [/data], scale: 2`:                  "volumes[0]",
		`secrets: [{source: key, mode: 04755}]`:       "secrets",
		`logging: {driver: none}`:                     "logging.driver",
		`restart: "on-failure:3"`:                     "restart",
		`deploy: {restart_policy: {condition: none}}`: "deploy.restart_policy",
		`deploy: {endpoint_mode: dnsrr}`:              "deploy.endpoint_mode",
		`security_opt: ["no-new-privileges:false"]`:   "security_opt",
		`volumes: ["./conf:/conf"]`:                   "volumes[0]",

		`volumes: [{type: bind, source: ./absent, target: /a, bind: {create_host_path: false}}]`: "volumes[0]",
	} {
		app, problems := translateWeb(t, settings)
		if app != nil || !strings.Contains(fmt.Sprint(problems), "services.web."+field) {
			t.Errorf("%s: translated = %t with %v, want an error at %s", settings, app != nil, problems, field)
		}
	}
}

func TestTranslate_CopiesOnlyTheScriptsOfADatabase(t *testing.T) {
	const files = "\n-- sql/a.sql --\nSELECT 1;\n-- mixed/a.sql --\nSELECT 1;\n-- mixed/rows.csv --\n1\n"
	for service, copied := range map[string]bool{
		`{image: postgres, volumes: ["./sql:/config/sql"]}`:   true,
		`{image: postgres, volumes: ["./sql:/backups"]}`:      false,
		`{image: postgres, volumes: ["./mixed:/config/sql"]}`: false,
		`{image: app, volumes: ["./sql:/config/sql"]}`:        false,
	} {
		app, problems := Translate(t.Context(), []File{writeProject(t, "services: {a: "+service+"}"+files)}, Options{})
		if (app != nil) != copied {
			t.Errorf("%s: problems = %v, want copied = %t", service, problems, copied)
		}
	}
}
