package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file reads the definitions of local programs, in the agent's own format and in Consul's.

const (
	maxRegistrations = 256 // of the file, and of each workload
	maxChecks        = 16  // of each registration

	defaultCheckInterval = 5 * time.Second
	// maxCheckTimeout keeps a first result, for which a renewal may wait, from delaying it for too long.
	maxCheckTimeout = 10 * time.Second
	lookupTimeout   = 2 * time.Second
)

// definition describes a program.
type definition struct {
	ID, Name, Address, Revision, Protocol string
	Port                                  uint16
	Tags                                  []string
	Labels                                map[string]string
	Ports                                 portsDefinition
	Check                                 *checkDefinition

	// Consul's fields.
	Meta    map[string]string
	Checks  []checkDefinition
	Kind    string
	Connect struct {
		Native         bool
		SidecarService any
	}
	Weights, TaggedAddresses, EnableTagOverride, Token any // ignored
}

// checkDefinition describes a check, either as a health contract does or as Consul does.
type checkDefinition struct {
	Kind              fleet.ProbeType
	Path, Host        string
	Port              uint16
	TLS               bool
	Interval, Timeout duration

	// Consul's fields.
	ID, CheckID, Name, Notes, ServiceID, Status string
	HTTP, Method, TCP, GRPC, TLSServerName      string
	Header                                      map[string][]string
	GRPCUseTLS, TCPUseTLS                       bool
	TTL, DeregisterCriticalServiceAfter         duration
	FailuresBeforeCritical                      int

	Args, ScriptArgs                                                           []string // refused
	Script, DockerContainerID, UDP, H2PING, AliasService, AliasNode, OSService string   // refused

	TLSSkipVerify, SuccessBeforePassing, FailuresBeforeWarning, DisableRedirects any // ignored
}

type duration time.Duration

func (d *duration) UnmarshalText(text []byte) error {
	parsed, err := userfile.Duration(cmp.Or(string(text), "0"))
	if *d = duration(parsed); err != nil || parsed < 0 {
		return fmt.Errorf("%q is not a duration such as 10s", text)
	}
	return nil
}

// decodeDefinition decodes JSON whose field names may have any case, and underscores.
func decodeDefinition(text []byte, out any) error {
	var tree any
	if err := json.Unmarshal(text, &tree); err != nil {
		return err
	}
	text, _ = json.Marshal(withoutUnderscores(tree)) // it was just decoded
	err := json.Unmarshal(text, out)
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Errorf("%s cannot be this %s; quote text that looks like a number", strings.ToLower(cmp.Or(wrong.Field, "the document")), wrong.Value)
	} else if err != nil {
		return errors.New(strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

func withoutUnderscores(tree any) any {
	switch node := tree.(type) {
	case []any:
		for i := range node {
			node[i] = withoutUnderscores(node[i])
		}
	case map[string]any:
		out := map[string]any{}
		for key, value := range node {
			if !slices.Contains([]string{"labels", "meta", "ports", "header"}, strings.ToLower(key)) { // their keys are the user's
				value = withoutUnderscores(value)
			}
			out[strings.ReplaceAll(key, "_", "")] = value
		}
		return out
	}
	return tree
}

// registration validates and converts d. The control plane limits the number and size of its tags and labels.
func (d definition) registration(ctx context.Context) (_ *registration, err error) {
	if d.Labels == nil {
		d.Labels = d.Meta
	}
	port, further, err := d.Ports.resolve(d.Port)
	if err != nil {
		return nil, err
	}
	e := &registration{program: program{
		ID: cmp.Or(d.ID, d.Name), Service: strings.ToLower(d.Name), Port: port, Labels: d.Labels, Ports: further,
		Revision: cmp.Or(d.Revision, d.Meta["fairlead-revision"]), Protocol: cmp.Or(d.Protocol, d.Meta["fairlead-protocol"]),
		Tags: slices.DeleteFunc(d.Tags, func(tag string) bool { return tag == "" }),
	}}
	if d.Check != nil {
		d.Checks = slices.Insert(d.Checks, 0, *d.Check)
	}
	if err := naming.CheckServiceName(e.Service); err != nil {
		return nil, fmt.Errorf("%w: use lower-case letters, digits and dashes", err)
	}
	switch {
	case d.Kind != "" || d.Connect.Native || d.Connect.SidecarService != nil:
		return nil, errors.New("service meshes and their proxies are not supported: remove kind and connect")
	case port == 0:
		return nil, errors.New("a port is required")
	case !slices.Contains([]string{"", "http", "http2", "grpc", "tcp"}, e.Protocol):
		return nil, fmt.Errorf("unknown protocol %q: use http, http2, grpc or tcp", e.Protocol)
	case len(d.Checks) > maxChecks:
		return nil, fmt.Errorf("there are %d checks: use at most %d", len(d.Checks), maxChecks)
	}
	for name, number := range further {
		if !naming.IsDNSLabel(name) || number < 1 || number > math.MaxUint16 {
			return nil, fmt.Errorf("port %q is %d: use a DNS label, and a number from 1 to 65535", name, number)
		}
	}
	if e.Address, err = programAddress(ctx, d.Address); err != nil {
		return nil, err
	}
	for i, definition := range d.Checks {
		id := "service:" + e.ID
		if len(d.Checks) > 1 {
			id += ":" + strconv.Itoa(i+1)
		}
		c, err := definition.check(ctx, id, e.program)
		if err != nil {
			return nil, fmt.Errorf("invalid check: %w", err)
		} else if c != nil {
			e.Checks, e.FollowReadiness = append(e.Checks, c), e.FollowReadiness || definition.Kind == ""
		}
	}
	sample := e.request()
	sample.Address = "" // it may not be known yet
	return e, validate.Request(sample)
}

// programAddress returns the IP address that host stands for, or the zero value for the machine's default.
func programAddress(ctx context.Context, host string) (netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil && !ip.IsUnspecified() {
		return ip.Unmap().WithZone(""), nil
	} else if err == nil || host == "" {
		return netip.Addr{}, nil
	}
	// A machine's own name often resolves to a loopback address, which other machines cannot use.
	ips, err := localAddresses(ctx, host)
	if i := slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Is4() && ip.IsGlobalUnicast() }); i >= 0 {
		return ips[i], nil
	}
	return netip.Addr{}, err
}

// localAddresses returns those addresses of host that are this machine's. The result is empty, without an
// error, if host is the machine's own name but has none.
func localAddresses(ctx context.Context, host string) (out []netip.Addr, _ error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, ip := range ips {
		if isLocal(ip) {
			out = append(out, ip.Unmap())
		}
	}
	if own, _ := os.Hostname(); len(out) > 0 || strings.EqualFold(host, own) {
		return out, nil
	}
	return nil, cmp.Or(err, fmt.Errorf("%s is not this machine: run an agent on each machine, or declare a static source", host))
}

// machineAddresses returns the addresses at which other machines may reach this one.
func machineAddresses() (out []netip.Addr) {
	all, _ := net.InterfaceAddrs() // after a failure, only loopback addresses count as local
	for _, a := range all {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
			out = append(out, prefix.Addr())
		}
	}
	return out
}

// isLocal reports whether connections to ip stay on this machine. A route can make an address local that no
// interface has; the kernel then also chooses it as the source.
func isLocal(ip netip.Addr) bool {
	if ip = ip.Unmap(); ip.IsLoopback() || ip.IsUnspecified() || slices.Contains(machineAddresses(), ip) {
		return true
	}
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 1))) // it sends nothing
	if err != nil {
		return false
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap() == ip
}

// check validates and converts d, which belongs to p. It returns nil if d is empty.
func (d checkDefinition) check(ctx context.Context, defaultID string, p program) (*check, error) {
	c := &check{
		ID: cmp.Or(d.CheckID, d.ID, defaultID), Name: cmp.Or(d.Name, "Service '"+p.Service+"' check"), Notes: d.Notes, Status: d.Status,
		Interval:        max(cmp.Or(time.Duration(d.Interval), defaultCheckInterval), time.Second),
		Timeout:         min(cmp.Or(time.Duration(d.Timeout), maxCheckTimeout), maxCheckTimeout),
		DeregisterAfter: time.Duration(d.DeregisterCriticalServiceAfter), Threshold: d.FailuresBeforeCritical,
		Probe: fleet.NetworkCheck{TLS: d.TLS || d.GRPCUseTLS || d.TCPUseTLS},
	}
	c.Probe.Headers = map[string]string{}
	kinds := slices.DeleteFunc([]bool{d.Kind != "", d.HTTP != "", d.TCP != "", d.GRPC != "", d.TTL != 0}, func(set bool) bool { return !set })
	switch {
	case len(d.Args)+len(d.ScriptArgs) > 0 || cmp.Or(d.Script, d.DockerContainerID, d.UDP, d.H2PING, d.AliasService, d.AliasNode, d.OSService) != "":
		return nil, errors.New("the agent runs no scripts, and has only HTTP, TCP, gRPC and TTL checks")
	case len(kinds) == 0 && d.Path == "" && d.Port == 0 && d.Interval == 0:
		return nil, nil
	case len(kinds) != 1 || !slices.Contains([]fleet.ProbeType{"", fleet.ProbeHTTP, fleet.ProbeTCP, fleet.ProbeGRPC}, d.Kind):
		return nil, errors.New("set kind to http, tcp or grpc, or else set one of http, tcp, grpc and ttl")
	case d.Status != "" && !slices.Contains(checkStatuses, d.Status):
		return nil, fmt.Errorf("unknown status %q: use passing, warning or critical", d.Status)
	case d.TTL != 0:
		c.Type, c.Interval, c.Status = checkTTL, time.Duration(d.TTL), cmp.Or(d.Status, critical)
		return c, nil
	case d.Kind != "":
		c.Probe.Type, c.Probe.Path, c.Probe.GRPCService = d.Kind, d.Path, d.Path
		c.Probe.HTTP2 = !d.TLS && d.Port == 0 && (p.Protocol == "http2" || p.Protocol == "grpc")
		c.Port, c.Threshold = strconv.Itoa(int(cmp.Or(d.Port, p.Port))), cmp.Or(c.Threshold, 2)
	default:
		if err := d.setTarget(ctx, c); err != nil {
			return nil, err
		}
	}
	if name := cmp.Or(d.Host, d.TLSServerName); name != "" {
		c.Probe.Headers["Host"] = name
	}
	c.Type = string(c.Probe.Type)
	return c, nil
}

// setTarget applies Consul's description of an HTTP, TCP or gRPC check to c.
func (d checkDefinition) setTarget(ctx context.Context, c *check) error {
	target := d.TCP
	switch u, err := url.Parse(d.HTTP); {
	case d.TCP != "":
		c.Probe.Type = fleet.ProbeTCP
	case d.GRPC != "":
		c.Probe.Type = fleet.ProbeGRPC
		target, c.Probe.GRPCService, _ = strings.Cut(d.GRPC, "/")
	case err != nil || u.Scheme != "http" && u.Scheme != "https":
		return errors.New("http must be a URL such as http://localhost:8080/health")
	case !slices.Contains([]string{"", http.MethodGet, http.MethodHead}, strings.ToUpper(d.Method)):
		return fmt.Errorf("the method %s is not supported: use GET", d.Method)
	default:
		c.Probe.Type, c.Probe.Path, c.Probe.TLS = fleet.ProbeHTTP, u.RequestURI(), u.Scheme == "https"
		target = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]))
		request := http.Request{Header: http.Header{"Host": {u.Host}}}
		if password, ok := u.User.Password(); ok {
			request.SetBasicAuth(u.User.Username(), password)
		}
		for _, header := range []map[string][]string{request.Header, d.Header} {
			for key, values := range header {
				c.Probe.Headers[http.CanonicalHeaderKey(key)] = strings.Join(values, ", ")
			}
		}
	}
	host, port, err := net.SplitHostPort(target)
	if err != nil {
		return err
	}
	c.Host, c.Port = cmp.Or(host, "localhost"), port
	ips, err := localAddresses(ctx, c.Host)
	if len(ips) == 0 {
		c.Host = "localhost"
	}
	return err
}
