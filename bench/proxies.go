package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// hostName is the Host header of all benchmark requests.
const hostName = "bench.localhost"

// proxy is a running proxy under test.
type proxy struct {
	name    string
	address string
	process *process
	stop    func()
}

// startOtherProxies starts the proxies that Fairlead is compared with. All of them reuse backend
// connections, disable logging and use every CPU.
func (b *bench) startOtherProxies(ctx context.Context, backend string) ([]*proxy, error) {
	var all []*proxy
	for _, one := range []struct {
		name  string
		start func(ctx context.Context, listen, backend string) (*process, error)
	}{{"Caddy", b.startCaddy}, {"HAProxy", b.startHAProxy}, {"ReverseProxy", b.goProxyStarter("reverseproxy")}, {"relay", b.goProxyStarter("relay")}} {
		listen, err := freeAddress()
		if err != nil {
			return all, err
		}
		p, err := one.start(ctx, listen, backend)
		if err != nil {
			return all, fmt.Errorf("cannot start %s: %w", one.name, err)
		}
		all = append(all, &proxy{name: one.name, address: listen, process: p, stop: p.stop})
		if err := p.awaitPort(ctx, listen); err != nil {
			return all, err
		}
	}
	return all, nil
}

type jsonObject = map[string]any

// startCaddy starts Caddy as a proxy from listen to backend. It raises the idle connection limit,
// because the default of 32 would force Caddy to redial with 256 clients.
func (b *bench) startCaddy(ctx context.Context, listen, backend string) (*process, error) {
	program, err := b.build(ctx, ".", "./caddy")
	if err != nil {
		return nil, err
	}
	proxy := jsonObject{
		"handler":   "reverse_proxy",
		"upstreams": []jsonObject{{"dial": backend}},
		"transport": jsonObject{
			"protocol":    "http",
			"compression": false,
			"keep_alive":  jsonObject{"enabled": true, "max_idle_conns_per_host": 1024},
		},
	}
	route := jsonObject{"match": []jsonObject{{"host": []string{hostName}}}, "handle": []jsonObject{proxy}}
	config, err := json.Marshal(jsonObject{
		"admin":   jsonObject{"disabled": true, "config": jsonObject{"persist": false}},
		"logging": jsonObject{"logs": jsonObject{"default": jsonObject{"writer": jsonObject{"output": "discard"}, "level": "ERROR"}}},
		"apps": jsonObject{"http": jsonObject{"servers": jsonObject{"bench": jsonObject{
			"listen":          []string{listen},
			"automatic_https": jsonObject{"disable": true},
			"protocols":       []string{"h1"},
			"routes":          []jsonObject{route},
		}}}},
	})
	if err != nil {
		return nil, err
	}
	file := filepath.Join(b.dir, "caddy.json")
	if err := os.WriteFile(file, config, 0o644); err != nil {
		return nil, err
	}
	return startProcess([]string{"HOME=" + b.dir, "XDG_DATA_HOME=" + b.dir}, program, file)
}

const haproxyConfig = `
global
  maxconn 4096
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  timeout http-keep-alive 60s
  option http-keep-alive
  option forwardfor
  http-reuse always
frontend bench
  bind %s
  acl ours hdr(host) -i %s
  use_backend bench if ours
backend bench
  server one %s
`

func (b *bench) startHAProxy(_ context.Context, listen, backend string) (*process, error) {
	file := filepath.Join(b.dir, "haproxy.cfg")
	if err := os.WriteFile(file, fmt.Appendf(nil, haproxyConfig, listen, hostName, backend), 0o644); err != nil {
		return nil, err
	}
	name := "haproxy"
	if _, err := os.Stat("/usr/sbin/haproxy"); err == nil { // /usr/sbin may not be in PATH
		name = "/usr/sbin/haproxy"
	}
	return startProcess(nil, name, "-db", "-q", "-f", file)
}

// goProxyStarter returns a function that builds and starts the Go proxy in dir.
func (b *bench) goProxyStarter(dir string) func(ctx context.Context, listen, backend string) (*process, error) {
	return func(ctx context.Context, listen, backend string) (*process, error) {
		program, err := b.build(ctx, ".", "./"+dir)
		if err != nil {
			return nil, err
		}
		return startProcess(nil, program, listen, backend)
	}
}
