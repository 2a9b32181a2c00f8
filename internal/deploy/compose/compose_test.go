package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/rogpeppe/go-internal/txtar"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/requesttest"
)

// writeProject creates a directory named shop. archive has the content of compose.yaml, and then other files.
func writeProject(t *testing.T, archive string) File {
	t.Helper()
	dir, a := filepath.Join(t.TempDir(), "shop"), txtar.Parse([]byte(archive))
	for _, f := range append(a.Files, txtar.File{Name: "compose.yaml", Data: a.Comment}) {
		name := filepath.Join(dir, f.Name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, f.Data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return File{filepath.Join(dir, "compose.yaml"), a.Comment}
}

func parse(t *testing.T, text []byte) *manifest.File {
	t.Helper()
	file, problems := manifest.ParseAll([][]byte{text}, func(int, *manifest.File) {})
	if file == nil {
		t.Fatalf("%v in:\n%s", problems, text)
	}
	return file
}

// describe returns the settings of each workload as `fairlead diff` names them, and the values of each secret.
func describe(t *testing.T, file *manifest.File) map[string]string {
	t.Helper()
	facts := map[string]string{}
	add := func(s manifest.Service, kind string, differences []manifest.Difference) {
		facts[s.Name+" kind"] = kind
		for _, d := range differences {
			facts[s.Name+" "+d.Field] = d.Desired
		}
		if b := s.Build; b != nil {
			facts[s.Name+" build"] = fmt.Sprint(*b)
		}
	}
	for _, s := range file.Services {
		req, err := s.Request(nil, "", false)
		if err != nil {
			t.Fatal(err)
		}
		add(s, s.Template("").Kind.Noun(), manifest.Diff(nil, requesttest.Stated(nil, req), true))
	}
	for _, j := range file.Jobs {
		req, err := j.Request(nil, "", false)
		if err != nil {
			t.Fatal(err)
		}
		add(j.Service, "job", manifest.DiffJob(nil, req, true))
	}
	for _, r := range file.Resources {
		facts[r.GetName()+" callers"] = strings.Join(r.GetService().GetPolicy().GetAllowedCallers(), " ")
	}
	for name, s := range file.Secrets {
		for key, value := range s.Values {
			facts[name+" "+key] = strings.TrimSpace(string(value))
		}
	}
	return facts
}

func TestTranslate(t *testing.T) {
	for _, c := range []struct {
		name, archive string
		options       Options
		want          string // lines of "NAME FIELD = VALUE"
		problems      string // lines of "REASON PATH"
	}{{
		name: "a web application",
		archive: `
services:
  web:
    build: {context: app, dockerfile: docker/Dockerfile, target: prod, args: {V: "1"}}
    image: shop
    ports: ["8080:8000", "5005:5005"]
    environment: {DATABASE_URL: "postgres://db:hunter2@main_db/shop", CACHE_HOST: redis, PORT: 8000, DEBUG: "no"}
    depends_on: {migrate: {condition: service_completed_successfully}, main_db: {condition: service_healthy}}
    deploy: {replicas: 2}
    x-fairlead: {hostNames: [shop.example.com], release: {command: [./check]}}
  worker: {image: shop, command: celery worker, scale: 3}
  migrate: {image: shop, command: ./migrate, restart: "on-failure:2"}
  report: {image: shop, command: ./report, x-fairlead: {schedule: 0 3 * * *}}
  main_db:
    image: postgres:17
    container_name: pg
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -U $$USER, interval: 5s, start_period: 10m}
  redis: {image: "docker.io/library/redis:8"}
  debug: {image: busybox, profiles: [debug]}
volumes: {data: }`,
		want: `
shop-web kind = service
shop-web build = {app app/docker/Dockerfile prod map[V:1]}
shop-web port = 8000
shop-web visibility =
shop-web protocol =
shop-web callers =
shop-web instances = 2
shop-web host names = shop.example.com
shop-web release command = ./check
shop-web depends on = shop-main-db shop-migrate
shop-web service aliases = main_db=shop-main-db pg=shop-main-db redis=shop-redis web=shop-web
shop-web env DEBUG = no
shop-web env DATABASE_URL =
shop-web.env DATABASE_URL = postgres://db:hunter2@main_db/shop
shop-worker kind = service
shop-worker port =
shop-worker visibility = cluster-local
shop-worker all ports = open to the application
shop-worker instances = 3
shop-worker build = {app app/docker/Dockerfile prod map[V:1]}
shop-migrate run on deploy = true
shop-migrate max retries = 2
shop-report run on deploy =
shop-report schedule = 0 3 * * *
shop-report max retries = 0
shop-main-db protocol = tcp
shop-main-db port = 5432
shop-main-db visibility = cluster-local
shop-main-db callers = service/shop-main-db service/shop-migrate service/shop-redis service/shop-report service/shop-web service/shop-worker
shop-main-db volume /var/lib/postgresql/data = shop-data
shop-main-db readiness probe = exec /bin/sh -c 'pg_isready -U $USER', period 5s, timeout 30s, failures 3
shop-main-db liveness probe =
shop-main-db ready timeout = 10m45s
shop-redis port = 6379
shop-redis mTLS = required
shop-web mTLS =
shop-redis service aliases = redis=shop-redis
shop-debug kind =`,
		problems: "Differs services.main_db.ports\nDiffers services.web.ports",
	}, {
		name:    "loading",
		options: Options{Profiles: []string{"extra"}, Environ: []string{"TAG=2", "FAIRLEAD_TOKEN=own"}},
		archive: `
name: ${PROJECT}
include: [other/compose.yaml]
services:
  a: {extends: {file: common.yaml, service: common}, env_file: a.env, environment: [B=file, "C=${FAIRLEAD_TOKEN}", FAIRLEAD_X=1]}
  b: {image: b, command: b, profiles: [extra]}
-- .env --
PROJECT=My_Site
TAG=1
-- a.env --
A=1
B=2
-- common.yaml --
services: {common: {image: "a:${TAG}", command: a}}
-- other/compose.yaml --
services: {c: {image: c, command: c}}`,
		want: `
my-site-a image = a:2
my-site-a env A = 1
my-site-a env B = file
my-site-a env C = ""
my-site-b application = my-site
my-site-c kind = service`,
		problems: "Differs \nNoEffect services.a.environment.FAIRLEAD_X",
	}, {
		name: "commands and limits",
		archive: `
services:
  a:
    image: a
    entrypoint: [sh, -c]
    command: ["echo $$(HOME) $$$$", "--password=${DB_PASSWORD}"]
    environment: {A: "1", B: "$$(A)", PORT: "1", OPTIONS: "-p ${DB_PASSWORD}", API_KEY_FILE: /run/key}
    user: "1000:1000"
    working_dir: /srv
    stop_grace_period: 1m
    read_only: true
    shm_size: 256mb
    cap_drop: [ALL]
    cap_add: [CHOWN, SETUID, SETGID, NET_RAW]
    security_opt: ["no-new-privileges:true"]
    deploy: {resources: {limits: {cpus: "0.5", memory: 1g, pids: 50}, reservations: {memory: 64m}}}
    logging: {driver: local}
    labels: {a: b}
  b: {image: b, entrypoint: "", command: ./run now}
-- .env --
DB_PASSWORD=hunter2`,
		want: `
shop-a command = sh -c
shop-a arguments = 'echo $$(HOME) $$$$' '$(COMPOSE_ARG_3)'
shop-a.env COMPOSE_ARG_3 = --password=hunter2
shop-a.env OPTIONS = -p hunter2
shop-a env B = $(A)
shop-a env PORT = 1
shop-a env API_KEY_FILE = /run/key
shop-a user = 1000:1000
shop-a directory = /srv
shop-a grace period = 1m0s
shop-a read-only root = true
shop-a shm size = 256Mi
shop-a dropped caps = DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE SETPCAP SYS_CHROOT
shop-a cpu = 500m
shop-a memory = 1Gi
shop-a memory request = 64Mi
shop-a max processes = 50
shop-b command = ./run now`,
		problems: "NoEffect services.a.cap_add",
	}, {
		name: "mounts",
		archive: `
services:
  a:
    image: a
    command: a
    tmpfs: ["/tmp:size=1m"]
    secrets: [key, {source: outer, target: token}]
    configs: [{source: conf, target: /etc/a.conf}]
    volumes: ["media:/media", /cache, "./data:/data", "./init:/docker-entrypoint-initdb.d", "./a.ini:/a.ini:ro", "/etc/localtime:/etc/localtime:ro"]
  b: {image: b, command: b, volumes: ["media:/media", "./data/b:/b:ro", "nfs:/nfs"]}
  c: {image: c, command: c, volumes: ["state:/state"]}
  init: {image: c, command: chown, volumes: ["state:/state"]}
volumes: {media: , state: , nfs: {external: true, name: share}}
secrets: {key: {file: key.txt}, outer: {external: true}}
configs: {conf: {content: "x=1"}}
-- key.txt --
hunter2
-- data/.gitkeep --
-- init/sub/1.sh --
#!/bin/sh
-- a.ini --
[a]`,
		want: `
shop-a volume /media = shop-media, shared
shop-a volume /cache = shop-a-cache
shop-a volume /data = shop-data
shop-a empty dirs = /tmp
shop-a read-only dirs = /docker-entrypoint-initdb.d
shop-a secret /docker-entrypoint-initdb.d/sub/1.sh = shop-a.files/1-1.sh
shop-a.files 1-1.sh = #!/bin/sh
shop-a secret /a.ini = shop-a.files/2-a.ini
shop-a secret /run/secrets/key = shop-key
shop-key value = hunter2
shop-a secret /run/secrets/token = outer
shop-a secret /etc/a.conf = shop-conf.config
shop-b volume /b = shop-data, path b, read-only
shop-b volume /nfs = share
shop-c volume /state = shop-state, shared
shop-c handover = exclusive
shop-init kind = job`,
		problems: "Differs services.a.volumes[2]\nDiffers services.a.volumes[3]\nNoEffect services.a.volumes[5]\nDiffers services.b.volumes[1]",
	}, {
		name: "ports from other services",
		archive: `
services:
  proxy: {image: nginx, ports: ["443:443", "80:80"], volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]}
  api: {image: api, command: serve, environment: {INDEX_HOST: index, INDEX_PORT: 7000, REDIS_URL: "redis://redis:6380", ROLE: worker}}
  index: {image: index, command: serve}
  fpm: {image: fpm, expose: [9000]}
  redis: {image: redis, command: --port 6380, tmpfs: /data}
  backup: {image: postgres, command: sh -c 'while sleep 60; do pg_dump; done'}
  worker: {image: api, command: work, x-fairlead: {kind: pool}}
  metrics: {image: metrics, ports: ["127.0.0.1:9090:9090"]}
  adminer: {image: adminer, ports: ["8080:8080"]}
-- nginx.conf --
proxy_pass http://api:8000;`,
		want: `
shop-proxy port = 80
shop-proxy visibility =
shop-api port = 8000
shop-api protocol =
shop-api visibility = cluster-local
shop-index port = 7000
shop-index protocol = tcp
shop-fpm port = 9000
shop-fpm protocol = tcp
shop-redis port = 6380
shop-backup port =
shop-worker kind = pool
shop-metrics visibility = cluster-local
shop-adminer visibility = cluster-local`,
		problems: "Differs services.adminer.ports\nDiffers services.metrics.ports\nDiffers services.proxy\nDiffers services.proxy.ports",
	}, {
		name: "several ports, and none",
		archive: `
services:
  web: {image: a, ports: ["80:8000"], networks: [front, back], environment: {A_URL: "http://two:4001", B_URL: "http://two:4002"}}
  two: {image: a, command: two, networks: [back]}
  silent: {image: a, command: silent, networks: [back], healthcheck: {test: [CMD, curl, "127.0.0.1:3000"]}}
  apart: {image: a, command: apart}
networks: {front: , back: }`,
		want: `
shop-two port = 4001
shop-two further ports = 4002
shop-silent kind = service
shop-silent port =
shop-silent protocol = tcp
shop-silent all ports = open to the application
shop-web all ports = shop-silent, shop-two, shop-web`,
	}, {
		name: "a back end with two protocols",
		archive: `
services:
  web: {image: a, ports: [80], environment: {A_URL: "clickhouse://olap:9000", B_URL: "http://user:secret@olap:8123/x", TAG: "olap:2"}}
  olap: {image: clickhouse}`,
		want: "shop-olap port = 8123\nshop-olap further ports = 9000",
	}, {
		name:     "a loopback port for a reverse proxy",
		archive:  `services: {base: &b {image: a}, web: {<<: *b, ports: ["127.0.0.1:80:3000"]}, off: {image: a, scale: 0}}`,
		want:     "shop-web port = 3000\nshop-web visibility = cluster-local\nshop-base kind =\nshop-off kind = service\nshop-off instances = 0",
		problems: "NoEffect services.base\nDiffers services.web.ports",
	}, {
		name:     "no port for a reverse proxy",
		options:  Options{Application: "blog"},
		archive:  `services: {web: {image: a, labels: [traefik.http.services.web.loadbalancer.server.port=2368]}}`,
		want:     "blog-web port = 2368\nblog-web protocol =\nblog-web visibility = cluster-local",
		problems: "Differs services.web\nNoEffect services.web.labels",
	}, {
		name: "refusals come all at once",
		archive: `
services:
  a:
    image: a
    command: a
    privileged: true
    pid: host
    network_mode: host
    devices: [/dev/dri]
    cap_add: [SYS_ADMIN]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock", "/srv:/srv", "./uploads:/uploads", "./acme.json:/acme.json", "./no.conf:/no.conf", "nfs:/nfs"]
  b: {image: b, ports: ["80:80"], x-fairlead: {hostNamez: [a]}}
  c_d: {image: c, command: c, environment: {B_URL: "http://b:81"}}
  c-d: {image: c, command: c, ports: ["53:53/udp"]}
volumes: {nfs: {driver_opts: {type: nfs}}}
-- uploads/photo.jpg --
data
-- acme.json --`,
		problems: `
Unsupported services.a.cap_add
Unsupported services.a.devices
Unsupported services.a.network_mode
Unsupported services.a.pid
Unsupported services.a.privileged
Unsupported services.a.volumes[0]
Unsupported services.a.volumes[1]
Unsupported services.a.volumes[2]
Unsupported services.a.volumes[3]
Invalid services.a.volumes[4]
UnknownField services.b.x-fairlead.hostNamez
Unsupported services.c-d.ports
Invalid services.c_d
Unsupported volumes.nfs.driver_opts`,
	}, {
		name: "a misspelling", archive: `services: {a: {image: a, comand: a}}`, problems: "UnknownField services.a.comand",
	}} {
		t.Run(c.name, func(t *testing.T) {
			app, problems := Translate(t.Context(), []File{writeProject(t, c.archive)}, c.options)
			var got []string
			for _, p := range problems {
				got = append(got, string(p.Reason)+" "+p.Path)
			}
			if diff := cmp.Diff(strings.TrimSpace(c.problems), strings.TrimSpace(strings.Join(got, "\n"))); diff != "" {
				t.Errorf("problems (-want +got):\n%s\n%v", diff, problems)
			}
			if (app == nil) != (c.want == "") {
				t.Fatalf("translated: %t", app != nil)
			} else if app == nil {
				return
			}
			facts := describe(t, parse(t, app.Manifests))
			for line := range strings.Lines(strings.TrimSpace(c.want)) {
				if key, want, _ := strings.Cut(line, " ="); facts[key] != strings.TrimSpace(want) {
					t.Errorf("%s = %q, want %q", key, facts[key], strings.TrimSpace(want))
				}
			}
			if parse(t, app.Printable); strings.Contains(string(app.Printable), "hunter2") {
				t.Errorf("the printable manifests have a password:\n%s", app.Printable)
			}
		})
	}
}

func TestTranslate_ReadsNothingOutsideTheProject(t *testing.T) {
	outside := filepath.Dir(writeProject(t, "services: {b: {image: b}}\n-- key --\nA=marker\n-- bad --\n!marker").Name)
	const a, inner = "services: {a: {image: a}}\n", "\n-- sub/c.yaml --\n"
	for _, tc := range []struct{ text, link, field string }{ // link leads to the outside file that follows its colon
		{`services: {a: {image: a, volumes: ["./link/key:/key:ro"]}}`, "link:", "services.a.volumes[0]"},
		{`services: {a: {image: a, volumes: ["./dir:/dir:ro"]}}`, "dir/key:key", "services.a.volumes[0]"},
		{`services: {a: {image: a, env_file: link/key}}`, "link:", "services.a.env_file"},
		{`services: {a: {image: a, label_file: OUTSIDE/key}}`, "", "services.a.label_file"},
		{"services: {a: {image: a, secrets: [s]}}\nsecrets: {s: {file: OUTSIDE/key}}", "", "secrets.s.file"},
		{"services: {a: {image: a, configs: [c]}}\nconfigs: {c: {file: dir/key}}", "dir/key:key", "configs.c.file"},
		{"services: {a: {image: a, configs: [c]}}\nconfigs: {c: {file: .git/config}}\n-- .git/config --\nx", "", "configs.c.file"},
		{`services: {a: {build: OUTSIDE}}`, "", "services.a.build.context"},
		{"services: {a: {build: OUTSIDE}}\n-- .env --\n" + rootVariable + "=/", "", "services.a.build.context"},
		{`services: {a: {build: .}}`, "Dockerfile:key", "services.a.build.dockerfile"},
		{`services: {a: {build: .}}`, "Containerfile:key", "services.a.build.dockerfile"},
		{a, ".env:bad", ".env"},
		{`services: {a: {image: a, env_file: OUTSIDE/bad}}`, "", "services.a.env_file"},
		{"include: [{path: sub/c.yaml, env_file: OUTSIDE/key}]" + inner + "services: {a: {image: a, ports: ['${A}']}}", "", "include.env_file"},
		{`services: {a: {extends: {file: OUTSIDE/compose.yaml, service: b}}}`, "", "services.a.extends.file"},
		{"x-e: &e {extends: {file: c.yaml, service: b}}\nservices: {a: {<<: *e}}", "c.yaml:compose.yaml", "services.a.extends.file"},
		{"services: {a: {image: a}, 1: {extends: {file: OUTSIDE/compose.yaml, service: b}}}", "", ""},
		{
			"services: {a: {extends: {file: sub/c.yaml, service: c}}}" + inner + "services: {c: {extends: {file: d.yaml, service: b}}}",
			"sub/d.yaml:compose.yaml", "services.c.extends.file",
		},
		{a + "---\ninclude: [OUTSIDE/compose.yaml]", "", "include"},
		{"include: ['${D}/compose.yaml']\n-- .env --\nD=OUTSIDE", "", "include"},
		{"include: [{path: sub/c.yaml, env_file: OUTSIDE/key}]" + inner + a, "", "include.env_file"},
		{"include: [{path: sub/c.yaml, project_directory: OUTSIDE}]" + inner + a, "", "include"},
		{"include: [sub/c.yaml]" + inner + a, "sub/.env:key", "include"},
		{"include: [sub/c.yaml]" + inner + "include: ['${D}/compose.yaml']\n-- sub/.env --\nD=OUTSIDE", "", "include"},
		{"include: [sub/c.yaml]" + inner + "include: [{path: d.yaml, env_file: OUTSIDE/key}]\n-- sub/d.yaml --\n" + a, "", "include"},
	} {
		file := writeProject(t, strings.Replace(tc.text, "OUTSIDE", outside, 1)+"\n-- dir/other --\ntext")
		if link, target, ok := strings.Cut(tc.link, ":"); ok {
			if err := os.Symlink(filepath.Join(outside, target), filepath.Join(filepath.Dir(file.Name), link)); err != nil {
				t.Fatal(err)
			}
		}
		app, problems := Translate(t.Context(), []File{file}, Options{})
		refused := func(p manifest.Problem) bool {
			return p.Path == tc.field && (p.Reason == manifest.Unsupported || tc.field == "")
		}
		if app != nil || !slices.ContainsFunc(problems, refused) {
			t.Errorf("%s: problems = %v, want %s refused", tc.text, problems, tc.field)
		} else if strings.Contains(fmt.Sprint(problems), "marker") {
			t.Errorf("%s: the problems quote the file: %v", tc.text, problems)
		}
	}
	file := writeProject(t, "services: {a: {build: "+outside+"}}")
	if app, problems := Translate(t.Context(), []File{file}, Options{Environ: []string{rootVariable + "=/"}}); app == nil {
		t.Errorf("with a wider root: %v", problems)
	}
}

func TestKeep(t *testing.T) {
	deployed := &pb.Service{
		HostNames: []string{"shop.example.com"},
		Template:  &pb.Template{Application: "shop", ReleaseCommand: []string{"migrate"}, Mtls: true},
	}
	for _, c := range []struct{ application, extension, want string }{
		{"shop", "{}", "[shop.example.com] [migrate] true"},
		{"shop", "{hostNames: [], release: {command: [other]}, mtls: false}", "[] [other] false"},
		{"other", "{}", "refused"},
	} {
		file := writeProject(t, `services: {web: {image: a, ports: ["80:80"], x-fairlead: `+c.extension+`}}`)
		app, _ := Translate(t.Context(), []File{file}, Options{Application: c.application})
		s, got := parse(t, app.Manifests).Services[0], "refused"
		if app.Keep(&s, deployed) == nil {
			got = fmt.Sprint(s.HostNames, s.Template("").ReleaseCommand, s.Template("").MTLS)
		}
		if got != c.want {
			t.Errorf("%s with %s: got %s, want %s", c.application, c.extension, got, c.want)
		}
	}
}

func TestAddingAServiceChangesNoOther(t *testing.T) {
	const base = "services:\n  web: {image: a, ports: [80], depends_on: [db]}\n  db: {image: postgres}\n"
	templates := func(archive string) (all []workload.Template) {
		app, _ := Translate(t.Context(), []File{writeProject(t, archive)}, Options{})
		for _, s := range parse(t, app.Manifests).Services {
			all = append(all, s.Template(""))
		}
		return all
	}
	if before, after := templates(base), templates(base+"  zoo: {image: b, expose: [1]}"); !slices.EqualFunc(before, after[:2], workload.Template.Equal) {
		t.Errorf("the templates changed from %v to %v", before, after)
	}
}
