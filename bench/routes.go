package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

const maxRouteChangeTime = 50 * time.Millisecond

// routesBench is a control plane and a gateway, whose routes lead to one backend.
type routesBench struct {
	*fleet
	resources fairleadv1connect.ResourceServiceClient
	backend   string // address
	routes    int
	changes   int
	submitted time.Time // the latest call of applyRules
}

// benchRoutes times single route changes in a small table and in a large one.
func benchRoutes(ctx context.Context, b *bench) (*section, error) {
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer backend.Close()
	r, err := b.startRoutesBench(ctx, backend.Listener.Addr().String(), "")
	if err != nil {
		return nil, err
	}
	defer r.close()
	samples := 200
	if b.quick {
		samples = 40
	}
	t := table{head: []string{"routes", "to the gateway, median", "p99", "target for p99", "met", "until the API returns, median", "CPU per change, control plane", "gateway"}}
	var creation time.Duration
	for _, size := range []int{50, 5000} {
		start := time.Now()
		if err := r.grow(ctx, size); err != nil {
			return nil, err
		}
		creation = time.Since(start)
		row, err := r.measure(ctx, samples)
		if err != nil {
			return nil, err
		}
		t.addRow(row...)
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"Each route is an exposed static service. Each of the %d changes gives one service a new host name. Time runs from submitting the API call, so it includes the commit to SQLite, until a request for that name gets the backend's response from a gateway in another process. The call returns once the gateway has also saved the table, which it checks every 20 ms. CPU includes idle work and the polling requests. Creating the routes took %.0f s.",
		samples, creation.Seconds())}}, nil
}

// startRoutesBench gives the gateway the flag --dedicated, unless that is empty.
func (b *bench) startRoutesBench(ctx context.Context, backend, dedicated string) (*routesBench, error) {
	program, err := b.buildFairlead(ctx)
	if err != nil {
		return nil, err
	}
	free, err := freeAddresses(5)
	if err != nil {
		return nil, err
	}
	f := &fleet{
		cluster:  &cluster{program: program, api: free[0], ops: free[1], gateway: free[2]},
		gateways: []*fleetGateway{{name: "gw1", address: free[2], hostListen: free[3], ops: free[4], dedicated: dedicated}},
	}
	if f.data, err = os.MkdirTemp(b.dir, "data"); err != nil {
		return nil, err
	}
	f.client = &http.Client{Transport: &http.Transport{
		MaxIdleConnsPerHost: routeCreators,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(f.data, "api.sock"))
		},
	}}
	r := &routesBench{
		fleet: f, backend: backend,
		resources: fairleadv1connect.NewResourceServiceClient(f.client, "http://api"),
	}
	if err = f.startControl(ctx); err == nil {
		err = f.startGateway(ctx, f.gateways[0])
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func (r *routesBench) close() {
	r.client.CloseIdleConnections()
	for _, p := range []*process{r.gateways[0].process, r.process} {
		if p != nil {
			p.stop()
		}
	}
}

// routeCreators is the number of concurrent API calls that fill the table.
const routeCreators = 32

func routeService(i int) string { return fmt.Sprintf("route-%04d", i) }

// grow adds routes until there are n, and checks that the gateway serves each of them.
func (r *routesBench) grow(ctx context.Context, n int) error {
	for _, step := range []func(ctx context.Context, service string) error{
		func(ctx context.Context, service string) error { return r.expose(ctx, service, service+".example.com") },
		func(ctx context.Context, service string) error { return r.awaitHost(ctx, service+".example.com") },
	} {
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(routeCreators)
		for i := r.routes; i < n && ctx.Err() == nil; i++ {
			group.Go(func() error { return step(ctx, routeService(i)) })
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	r.routes = n
	return ctx.Err()
}

func (r *routesBench) expose(ctx context.Context, service, host string) error {
	return applyResource(ctx, r.resources, service, &pb.ServiceSettings{
		Endpoints: []*pb.StaticEndpoint{{Address: r.backend}}, Exposure: &pb.Exposure{HostNames: []string{host}},
	})
}

func applyResource(ctx context.Context, api fairleadv1connect.ResourceServiceClient, name string, spec proto.Message) error {
	_, err := api.ApplyResources(ctx, &pb.ApplyResourcesRequest{Resources: []*pb.Resource{apikind.New(name, spec)}})
	return err
}

// awaitHost polls the gateway every millisecond until a request for host succeeds.
func (r *routesBench) awaitHost(ctx context.Context, host string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.gateway+"/", nil)
	if err != nil {
		return err
	}
	for req.Host = host; ; time.Sleep(time.Millisecond) {
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return fmt.Errorf("the gateway does not serve %s: %w", host, err)
		}
		_, err = io.Copy(io.Discard, resp.Body)
		if err = errors.Join(err, resp.Body.Close()); err != nil || resp.StatusCode == http.StatusOK {
			return err
		}
	}
}

// measure makes n changes, one at a time, and returns a row of results.
func (r *routesBench) measure(ctx context.Context, n int) ([]string, error) {
	time.Sleep(6 * time.Second) // the gateway is still saving the new services' views
	var cpu [2]time.Duration
	pids := [2]int{r.pid(), r.gateways[0].pid()}
	for i, pid := range pids {
		cpu[i], _ = processCPU(pid) // an error recurs below
	}
	var served, returned []time.Duration
	for range n {
		r.changes++
		service, host := routeService(r.changes*37%r.routes), fmt.Sprintf("change-%d.example.com", r.changes)
		var call errgroup.Group
		start := time.Now()
		call.Go(func() error {
			defer func() { returned = append(returned, time.Since(start)) }()
			return r.expose(ctx, service, host)
		})
		err := r.awaitHost(ctx, host)
		served = append(served, time.Since(start))
		if err := errors.Join(call.Wait(), err); err != nil {
			return nil, err
		}
	}
	for i, pid := range pids {
		used, err := processCPU(pid)
		if err != nil {
			return nil, err
		}
		cpu[i] = (used - cpu[i]) / time.Duration(n)
	}
	format := func(d time.Duration) string { return fmt.Sprintf("%.1f ms", millis(d)) }
	p99 := slices.Sorted(slices.Values(served))[(99*n+99)/100-1]
	return []string{
		fmt.Sprint(r.routes), format(median(served)), format(p99), "≤ " + formatMillis(maxRouteChangeTime), formatMet(p99 <= maxRouteChangeTime),
		format(median(returned)), format(cpu[0]), format(cpu[1]),
	}, nil
}
