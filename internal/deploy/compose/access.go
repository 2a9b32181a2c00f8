package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// This file reads what a Compose file says about who can reach each service. It honors or refuses every restriction.

const visibilityLabel = "networking.knative.dev/visibility"

// publishes reports whether gateways should serve w, given the web ports that it publishes for its port.
func (t *translator) publishes(w *draft, web []types.ServicePortConfig) bool {
	const unlessPublic = " stays private unless x-fairlead.public is true"
	var cause string
	switch {
	case len(w.Ports) == 0:
		return false
	case w.server.port != 0 && slices.ContainsFunc(w.Ports, looksLikeHTTP):
		port := w.Ports[slices.IndexFunc(w.Ports, looksLikeHTTP)].Target
		cause = fmt.Sprintf("a well-known back end stays private unless x-fairlead has public: true and port: %d", port)
	case len(web) == 0:
		cause = "stays private, because it is not a plain HTTP front end"
	case hasWord(adminImages, imageName(w.Image)):
		cause = "an administration tool" + unlessPublic
	case t.isOnlyInternal(w):
		cause = "a service that has only internal networks" + unlessPublic
	case !slices.ContainsFunc(web, t.isOnAllAddresses(w)):
		cause = "a port on one of the machine's addresses" + unlessPublic
	default:
		return true
	}
	t.add(manifest.Differs, w.at("ports"), "%s; reach it with `fairlead port-forward %s PORT`", cause, w.name)
	return false
}

// preferOpenPorts returns those of w's ports that are published to every client, or else all of them. Gateways must
// not serve a port on loopback, such as one for administration, in place of the public one.
func (t *translator) preferOpenPorts(w *draft, ports []types.ServicePortConfig) []types.ServicePortConfig {
	isOpen := t.isOnAllAddresses(w)
	if !slices.ContainsFunc(ports, isOpen) {
		return ports
	}
	return slices.DeleteFunc(ports, func(p types.ServicePortConfig) bool { return !isOpen(p) })
}

// isOnAllAddresses returns a function that reports whether a port of w is published to every client of the machine.
func (t *translator) isOnAllAddresses(w *draft) func(types.ServicePortConfig) bool {
	fallback := "0.0.0.0"
	for name := range w.Networks {
		fallback = cmp.Or(t.project.Networks[name].DriverOpts[defaultAddressOption], fallback)
	}
	return func(p types.ServicePortConfig) bool {
		ip, _ := netip.ParseAddr(cmp.Or(p.HostIP, fallback))
		return ip.IsUnspecified()
	}
}

func (t *translator) isOnlyInternal(w *draft) bool {
	for name := range w.Networks {
		if !t.project.Networks[name].Internal {
			return false
		}
	}
	return len(w.Networks) > 0
}

// networksOf returns Docker's names for the networks of w, which two keys of the file can share.
func (t *translator) networksOf(w *draft) (names []string) {
	for key := range w.Networks {
		names = append(names, cmp.Or(t.project.Networks[key].Name, key))
	}
	if len(names) == 0 { // it has a network_mode
		return []string{"bridge"}
	}
	return names
}

// peersOf returns the names of the workloads that share a network with w, including its own.
func (t *translator) peersOf(w *draft) (names []string) {
	for _, other := range t.workloads {
		if slices.ContainsFunc(other.networks, func(name string) bool { return slices.Contains(w.networks, name) }) {
			names = append(names, other.name)
		}
	}
	return names
}

const (
	defaultAddressOption = "com.docker.network.bridge.host_binding_ipv4"
	// networkOptions are the driver options that are honored, or do not concern access.
	networkOptions = defaultAddressOption + " com.docker.network.bridge.name com.docker.network.driver.mtu"
)

// checkNetworks refuses the restrictions of w's networks that cannot be enforced.
func (t *translator) checkNetworks(w *draft) {
	for name, attachment := range w.Networks {
		t.check(w.at("networks."+name), attachment, attachmentFields)
		network, at := t.project.Networks[name], "networks."+name
		for option := range network.DriverOpts {
			if !hasWord(networkOptions, option) {
				t.refuse(at+".driver_opts", option, "")
			}
		}
		if network.External {
			t.add(manifest.Differs, at+".external", "other applications' services are called as APP-NAME, if they allow it")
		}
	}
}

// blocksOutbound reports whether w has only internal networks, of which none lifts that restriction.
func (t *translator) blocksOutbound(w *draft) bool {
	for name := range w.Networks {
		if fieldOf(t.project.Networks[name].Extensions["x-fairlead"], "allowOutbound") == true {
			return false
		}
	}
	return t.isOnlyInternal(w)
}

// restrictingLabel matches the labels with which Traefik and Caddy can admit only some requests.
var restrictingLabel = regexp.MustCompile(`(?i)^(traefik\.|caddy).*(middlewares|auth|_ip|tls\.options|entrypoints)`)

// addAccess says in the manifest of a service who can reach it.
func (t *translator) addAccess(w *draft, d *document) {
	switch {
	case !w.public:
		var callers []string
		for _, name := range t.peersOf(w) {
			callers = append(callers, "service/"+name)
		}
		d.Metadata["labels"] = object{visibilityLabel: service.ClusterLocal}
		d.Fairlead["policy"] = object{"allowedCallers": callers}
	case w.ext.Public != nil:
		d.Metadata["labels"] = object{visibilityLabel: service.Public}
	case slices.ContainsFunc(slices.Collect(maps.Keys(w.Labels)), restrictingLabel.MatchString):
		t.add(manifest.Unsupported, w.at("labels"), "a reverse proxy's labels may restrict access, but have no effect; "+
			"set x-fairlead.public to false, or to true once an HTTPRoute has any protection that it needs")
	}
}

// KeepAccess completes who can reach one of a's services, after [Application.Keep]. What commands have restricted or
// allowed stays so, unless that part of the file has changed. deployed and stored, its policy, may be nil.
func (a *Application) KeepAccess(s *manifest.Service, settings *pb.ServiceSettings, deployed *pb.Service, stored *pb.ServicePolicy) {
	last, wasPrivate := deployed.GetAnnotations()[manifest.ComposeCallersAnnotation]
	s.Annotations = maps.Collect(maps.All(s.Annotations))
	if s.Visibility != service.ClusterLocal {
		if wasPrivate {
			s.Visibility = service.Public
		}
		delete(s.Annotations, manifest.ComposeCallersAnnotation)
		return
	}
	callers := settings.GetPolicy().GetAllowedCallers()
	s.Annotations[manifest.ComposeCallersAnnotation] = strings.Join(callers, " ")
	declared, hasPolicy := a.extensions[s.Name].Settings["policy"]
	if !hasPolicy && stored != nil {
		settings.Policy = proto.CloneOf(stored)
		settings.Policy.AllowedCallers = callers
	}
	if fieldOf(declared, "allowedCallers") != nil || len(stored.GetAllowedCallers()) == 0 {
		return
	}
	previous := strings.Fields(last)
	if !wasPrivate {
		previous = stored.GetAllowedCallers()
	}
	settings.Policy.AllowedCallers = a.mergeCallers(stored.GetAllowedCallers(), previous, callers)
}

// mergeCallers applies to stored the change from the file's previous callers to its next ones. A workload that has
// left the file stays, because it may still be running.
func (a *Application) mergeCallers(stored, previous, next []string) []string {
	merged := slices.DeleteFunc(slices.Clone(stored), func(caller string) bool {
		_, inFile := a.extensions[strings.TrimPrefix(caller, "service/")]
		return inFile && slices.Contains(previous, caller) && !slices.Contains(next, caller)
	})
	for _, caller := range next {
		if !slices.Contains(previous, caller) && !slices.Contains(merged, caller) {
			merged = append(merged, caller)
		}
	}
	if len(merged) == 0 { // that would allow every caller
		return next
	}
	return merged
}
