package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
)

// fleet is a control plane, two gateways and a host, running as separate processes with one data
// directory. The embedded cluster's process is the control plane.
type fleet struct {
	*cluster
	gateways []*fleetGateway
	host     *process
	client   *http.Client
}

type fleetGateway struct {
	dedicated string
	*process
	name, address, hostListen string // clients connect to address, and hosts to hostListen
	ops                       string // empty for any port
}

// startFleet starts a control plane, two gateways and a host, and deploys service "bench" twice.
func (b *bench) startFleet(ctx context.Context) (*fleet, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	free, err := freeAddresses(6)
	if err != nil {
		return nil, err
	}
	f := &fleet{cluster: &cluster{program: program, api: free[0], ops: free[1], gateway: free[2]}}
	f.client = f.apiClient()
	if f.data, err = os.MkdirTemp(b.dir, "data"); err != nil {
		return nil, err
	}
	f.gateways = []*fleetGateway{{name: "gw1", address: free[2], hostListen: free[3]}, {name: "gw2", address: free[4], hostListen: free[5]}}
	if err := f.setUp(ctx, backend); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// setUp starts every Fairlead process and deploys two revisions of the backend executable.
func (f *fleet) setUp(ctx context.Context, backend string) error {
	if err := f.startControl(ctx); err != nil {
		return err
	}
	for _, g := range f.gateways {
		if err := f.startGateway(ctx, g); err != nil {
			return err
		}
	}
	token, err := f.runCLI(ctx, "token", "create", "--role", "host")
	if err != nil {
		return err
	}
	f.host, err = f.startRole(ctx, "host", "--name", "h1", "--control", f.api, "--token", strings.TrimSpace(token))
	if err != nil {
		return err
	}
	for n := range 2 {
		if _, err := f.deploy(ctx, backend, n); err != nil {
			return err
		}
	}
	return nil
}

func (f *fleet) startRole(ctx context.Context, role string, args ...string) (*process, error) {
	if !slices.Contains(args, "--ops") {
		args = append(args, "--ops", "127.0.0.1:0")
	}
	p, err := startProcess(f.env(), f.program, append([]string{role, "--data", f.data, "--pprof"}, args...)...)
	if err != nil {
		return nil, err
	}
	return p, p.await(ctx, "the startup banner", func() bool { return strings.Contains(p.out.String(), role+" is up") })
}

func (f *fleet) startControl(ctx context.Context) (err error) {
	f.process, err = f.startRole(ctx, "control", "--api", f.api, "--ops", f.ops)
	return err
}

// startGateway starts g, creating a join token on its first start.
func (f *fleet) startGateway(ctx context.Context, g *fleetGateway) error {
	args := []string{"--name", g.name, "--control", f.api, "--listen", g.address, "--host-listen", g.hostListen, "--ops", cmp.Or(g.ops, "127.0.0.1:0")}
	if g.dedicated != "" {
		args = append(args, "--dedicated", g.dedicated)
	}
	if g.process == nil {
		token, err := f.runCLI(ctx, "token", "create", "--role", "gateway")
		if err != nil {
			return err
		}
		args = append(args, "--token", strings.TrimSpace(token))
	}
	p, err := f.startRole(ctx, "gateway", args...)
	g.process = p
	return err
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	p.cmd.Process.Kill() // it may have exited already
	<-p.done
}

func (f *fleet) close() {
	f.client.CloseIdleConnections()
	for _, p := range []*process{f.host, f.gateways[0].process, f.gateways[1].process, f.process} {
		if p != nil {
			p.stop()
		}
	}
	os.RemoveAll(f.data) // best effort; the parent is removed on exit
}

func (f *fleet) callAPI(ctx context.Context, method string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://api/fairlead.v1.ServiceAPIService/"+method, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := f.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %s", method, resp.Status, text)
	}
	return json.Unmarshal(text, response)
}

// isServing reports whether the catalog and both gateways assign all traffic to revision.
func (f *fleet) isServing(ctx context.Context, revision string) (bool, error) {
	out, err := f.runCLI(ctx, "status", "bench", "-o", "json")
	if err != nil {
		return false, nil // the control plane is still starting
	}
	type part struct {
		Revision string
		Percent  int
	}
	var s struct {
		Traffic []part
		Routes  struct {
			Traffic                []part
			Gateways, Acknowledged int
		}
	}
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		return false, fmt.Errorf("cannot read the status: %w\n%s", err, out)
	}
	all := func(p part) bool { return p.Revision == revision && p.Percent == 100 }
	return slices.ContainsFunc(s.Traffic, all) && slices.ContainsFunc(s.Routes.Traffic, all) && s.Routes.Gateways == 2 && s.Routes.Acknowledged == 2, nil
}
