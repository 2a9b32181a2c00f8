package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

const platformConfigs = "peers/platforms/"

// fairleadFlags match the settings of the peers in platformConfigs.
var fairleadFlags = []string{
	"--instances", fmt.Sprint(platformInstances), "--ready-timeout", "15s", "--grace-period", "5s",
	"--readiness-probe", "httpGet.path=/healthz,periodSeconds=2,timeoutSeconds=1,failureThreshold=1",
	"--liveness-probe", "httpGet.path=/healthz,periodSeconds=2,timeoutSeconds=1,failureThreshold=3",
}

type fairleadDriver struct{ *cluster }

func (d fairleadDriver) deploy(ctx context.Context, r appRelease) error {
	args := append([]string{"deploy", "bench"}, fairleadFlags...)
	_, err := d.runCLI(ctx, append(args,
		"--env", "PLATFORM="+r.Platform, "--env", fmt.Sprint("RELEASE=", r.Number), "--env", "FAULT="+r.Fault, "--", r.Program)...)
	if err != nil || r.Number > 1 {
		return err
	}
	route, err := filepath.Abs(platformConfigs + "fairlead-route.yaml")
	if err == nil {
		_, err = d.runCLI(ctx, "apply", "-f", route)
	}
	return err
}

func (d fairleadDriver) killControlPlane() { d.kill() }

// measureUp returns the idle memory of `fairlead up` with the workload.
func (b *bench) measureUp(ctx context.Context, app string) (platformMemory, error) {
	c, err := b.startCluster(ctx)
	if err != nil {
		return platformMemory{}, err
	}
	defer c.close()
	p := &platform{driver: fairleadDriver{c}, name: "up", address: c.gateway, program: app, pids: []int{c.pid()}}
	if err := p.deployGood(ctx); err != nil {
		return platformMemory{}, err
	}
	err = errors.Join(p.awaitHealthy(ctx), measureIdleMemory(ctx, p))
	return p.memory, err
}

func (b *bench) startFairleadPlatform(ctx context.Context, k *kubeCluster, app string) (*platform, error) {
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	gateway := &fleetGateway{name: "gw1", address: "127.0.0.1:7080", hostListen: "127.0.0.1:7081"}
	f := &fleet{cluster: &cluster{program: program, data: filepath.Join(b.dir, "fairlead-data"), api: "127.0.0.1:7082", ops: "127.0.0.1:0"}}
	k.Cleanup(func() {
		for _, p := range []*process{f.host, gateway.process, f.process} {
			if p != nil {
				p.stop()
			}
		}
	})
	if err := f.startControl(ctx); err != nil {
		return nil, err
	}
	if err := f.startGateway(ctx, gateway); err != nil {
		return nil, err
	}
	token, err := f.runCLI(ctx, "token", "create", "--role", "host")
	if err != nil {
		return nil, err
	}
	f.host, err = f.startRole(ctx, "host", "--name", "h1", "--control", f.api, "--token", strings.TrimSpace(token), "--drain-timeout", "0s")
	return &platform{driver: fairleadDriver{f.cluster}, name: "Fairlead", address: gateway.address, program: app}, err
}

type nomadDriver struct {
	jobFile string
	servers []*process
}

func (d *nomadDriver) deploy(ctx context.Context, r appRelease) error {
	if err := renderTemplate("platforms/nomad-job.tmpl", d.jobFile, r); err != nil {
		return err
	}
	args := []string{"job", "run", "-address=http://10.0.0.1:4646", d.jobFile}
	_, err := runCommand(ctx, ".", "nomad", args...)
	if err != nil && r.Number == 1 { // it fails if the client had not registered yet, even though the job then starts
		_, err = runCommand(ctx, ".", "nomad", args...)
	}
	return err
}

func (d *nomadDriver) killControlPlane() {
	for _, p := range d.servers {
		p.kill()
	}
}

// startNomadPlatform starts a server and a client of both Consul and Nomad, and Traefik.
func (b *bench) startNomadPlatform(ctx context.Context, k *kubeCluster, app string) (*platform, error) {
	agent := func(program, flag, name string) []string {
		return []string{program, "agent", flag, platformConfigs + name + ".hcl", "-data-dir", filepath.Join(b.dir, name)}
	}
	// The client's tasks and mounts would outlive it without namespaces of their own.
	sandbox := []string{"unshare", "--pid", "--mount-proc", "--kill-child"}
	d := &nomadDriver{jobFile: filepath.Join(b.dir, "bench.nomad")}
	for _, daemon := range []struct {
		command  []string
		readyURL string
		server   bool
	}{
		{agent("consul", "-config-file", "consul-server"), "10.0.0.1:8500/v1/catalog/nodes", true},
		{agent("consul", "-config-file", "consul-client"), "10.0.0.2:8500/v1/catalog/nodes", false},
		{agent("nomad", "-config", "nomad-server"), "10.0.0.1:4646/v1/jobs", true},
		{append(sandbox, agent("nomad", "-config", "nomad-client")...), "10.0.0.2:4646/v1/agent/health", false},
		{[]string{"traefik", "--configFile", platformConfigs + "traefik.yaml"}, "", false},
	} {
		p, err := startProcess(nil, daemon.command[0], daemon.command[1:]...)
		if err != nil {
			return nil, err
		}
		k.Cleanup(p.kill)
		if daemon.server {
			d.servers = append(d.servers, p)
		}
		err = p.await(ctx, "its API", func() bool {
			if daemon.readyURL == "" {
				return true
			}
			sleep(ctx, kubePollInterval)
			_, err := consulRequest(ctx, http.DefaultClient, http.MethodGet, "http://"+daemon.readyURL, "")
			return err == nil
		})
		if err != nil {
			return nil, err
		}
	}
	return &platform{driver: d, name: "Nomad and Consul", address: "10.0.0.2:8000", program: app}, nil
}

type kubernetesDriver struct {
	*kubetest.Node
	manifest string
}

func (d kubernetesDriver) deploy(_ context.Context, r appRelease) error {
	if err := renderTemplate("platforms/kubernetes.tmpl", d.manifest, r); err != nil {
		return err
	}
	for _, args := range [][]string{{"apply", "--validate=false", "-f", d.manifest}, {"rollout", "status", "deployment/bench", "--timeout=2m"}} {
		if out, err := d.KubectlCommand(args...).CombinedOutput(); err != nil {
			return fmt.Errorf("kubectl %s: %w\n%s", args[0], err, out)
		}
	}
	return nil
}

// killControlPlane leaves etcd and the scheduler, which can do nothing without the API server.
func (d kubernetesDriver) killControlPlane() {
	d.StopAPIServer()
	d.StopControllers()
}

func (b *bench) startKubernetesPlatform(_ context.Context, k *kubeCluster, app string) (*platform, error) {
	node := kubetest.StartNode(k)
	config := imagetest.Config{Entrypoint: []string{"/" + appName}, User: "101"}
	image := node.Registry.Push(k, appName+":1", imagetest.Image(k, config, imagetest.Program(k, app, "/"+appName))).Image
	driver := kubernetesDriver{node, filepath.Join(b.dir, "bench.yaml")}
	return &platform{driver: driver, name: "Kubernetes", address: "172.30.0.80:80", program: image}, nil
}
