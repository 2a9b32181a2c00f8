package view

import (
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Metadata is what only some endpoints have.
type Metadata struct {
	// HostName is the DNS name that resolved to the endpoint's address.
	HostName string
	// Name is the registrant's own ID for the instance, and Node the name of its machine.
	Name, Node string
	Tags       []string
	Labels     map[string]string
	// Ports has the numbers of the instance's further ports, by name.
	Ports map[string]int
	// Tunnel is the port, at the endpoint's IP address, that leads to [Attributes.FurtherPorts]. It requires mutual TLS.
	Tunnel int
	// Service is set for a pod that a Kubernetes Service with a cluster IP selects.
	Service KubernetesService
}

// EncodedMetadata is [Metadata] as a URL query with sorted keys, which keeps endpoints small and comparable.
type EncodedMetadata string

const labelPrefix, portPrefix = "label.", "port."

// Encode returns the canonical encoding of m. That of the zero value is empty.
func (m Metadata) Encode() EncodedMetadata {
	q := url.Values{"tag": m.Tags}
	for key, value := range map[string]string{"host": m.HostName, "name": m.Name, "node": m.Node} {
		if value != "" {
			q.Set(key, value)
		}
	}
	for key, value := range m.Labels {
		q.Set(labelPrefix+key, value)
	}
	for name, number := range m.Ports {
		q.Set(portPrefix+name, strconv.Itoa(number))
	}
	if m.Tunnel != 0 {
		q.Set("tunnel", strconv.Itoa(m.Tunnel))
	}
	m.Service.encode(q)
	return EncodedMetadata(q.Encode())
}

// Decode is the inverse of [Metadata.Encode]. It ignores what it does not understand. The maps of the
// result are nil if they are empty.
func (e EncodedMetadata) Decode() Metadata {
	if e == "" {
		return Metadata{}
	}
	q, _ := url.ParseQuery(string(e)) // the valid parameters are returned regardless
	m := Metadata{HostName: q.Get("host"), Name: q.Get("name"), Node: q.Get("node"), Tags: q["tag"], Service: decodeKubernetesService(q)}
	if number, err := strconv.ParseUint(q.Get("tunnel"), 10, 16); err == nil {
		m.Tunnel = int(number)
	}
	for key, values := range q {
		if label, ok := strings.CutPrefix(key, labelPrefix); ok {
			m.Labels = withEntry(m.Labels, label, values[0])
		} else if name, ok := strings.CutPrefix(key, portPrefix); ok {
			if number, err := strconv.ParseUint(values[0], 10, 16); err == nil {
				m.Ports = withEntry(m.Ports, name, int(number))
			}
		}
	}
	return m
}

func withEntry[V any](m map[string]V, key string, value V) map[string]V {
	if m == nil {
		m = map[string]V{}
	}
	m[key] = value
	return m
}

// Origin returns Address with the DNS name that resolved to it, if there is one. Connect to Address, but
// take the TLS server name, and the Host of a URL, from the origin.
func (e Endpoint) Origin() string {
	if name := e.Metadata.Decode().HostName; name != "" {
		return WithHost(e.Address, name)
	}
	return e.Address
}

// WithHost returns an address, which is host:port or a URL, with another host name or IP address. It returns
// an invalid address unchanged.
func WithHost(address, host string) string {
	return editHostPort(address, func(_, port string) (string, string) { return host, port })
}

func withPort(address string, port int) string {
	return editHostPort(address, func(host, _ string) (string, string) { return host, strconv.Itoa(port) })
}

func editHostPort(address string, edit func(host, port string) (string, string)) string {
	isURL := strings.Contains(address, "://")
	u, err := &url.URL{Host: address}, error(nil)
	if isURL {
		if u, err = url.Parse(address); err != nil {
			return address
		}
	}
	if u.Host = strings.TrimSuffix(net.JoinHostPort(edit(u.Hostname(), u.Port())), ":"); isURL {
		return u.String()
	}
	return u.Host
}

// Port is a named port of a service.
type Port struct {
	Name         string    `json:"name"`
	Number       int       `json:"port"` // the number that clients use; instances may listen on another
	Protocol     Protocol  `json:"protocol,omitempty"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// Port returns the declared port with the given name or decimal number.
func (a *Attributes) Port(nameOrNumber string) (Port, bool) {
	for _, p := range a.Ports {
		if p.Name == nameOrNumber || strconv.Itoa(p.Number) == nameOrNumber {
			return p, true
		}
	}
	return Port{}, false
}

// ForPort returns the view for the clients of the port with the given name or number, or nil if there is no
// such port. That is s itself for "" and for the first port. Otherwise it is a copy whose only port is that
// one. It lists only the instances that have the port, at its address, and no gateways, which serve only
// first ports. The copy takes time in proportion to the endpoints, so callers should keep it. s may be nil.
func (s *Service) ForPort(nameOrNumber string) *Service {
	if s == nil || nameOrNumber == "" {
		return s
	}
	p, ok := s.Port(nameOrNumber)
	switch {
	case !ok:
		return nil
	case p == s.Ports[0]:
		return s
	case s.Standby != nil:
		s = s.Standby
	}
	out := *s
	out.Ports, out.Protocol, out.Protocols, out.Sum = []Port{p}, p.Protocol, nil, [2]uint64{}
	out.Deployed, out.Gateways, out.ScaledToZero, out.Failover, out.Endpoints = false, nil, false, Failover{}, nil
	out.Rules = ""
	numbers := map[EncodedMetadata]int{}
	for _, e := range s.Endpoints {
		number, known := numbers[e.Metadata]
		if !known {
			number = e.Metadata.Decode().Ports[p.Name]
			numbers[e.Metadata] = number
		}
		if number != 0 {
			e.Address = withPort(e.Address, number)
			out.Endpoints = append(out.Endpoints, e)
		}
	}
	out.Endpoints, out.Empty = slices.Clip(out.Endpoints), s.Empty || len(out.Endpoints) == 0 && len(s.Endpoints) > 0
	return &out
}
