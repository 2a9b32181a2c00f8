package compose

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

// This file recognizes the proxy with which a file serves HTTPS. Gateways do that here, and send it only plain HTTP.

const (
	// certificateProxies obtain their own certificates, which they cannot behind a gateway, and redirect to HTTPS.
	certificateProxies = "caddy caddy-docker-proxy https-portal nginx-certbot nginx-proxy-manager swag traefik"
	// plainProxies may do more than TLS, such as serve files.
	plainProxies = "envoy haproxy httpd nginx nginx-proxy nginx-unprivileged openresty"
	// certificateClients obtain certificates for a proxy.
	certificateClients = "acme-companion acme.sh certbot letsencrypt-nginx-proxy-companion"
)

func (w *draft) mayServeHTTPS() bool {
	isHTTPS := func(p types.ServicePortConfig) bool { return p.Target == 443 || p.Published == "443" }
	return w.NetworkMode == "host" || slices.ContainsFunc(w.Ports, isHTTPS)
}

// checkTLSProxy says what to remove if w is such a proxy, unless the file has chosen a port at which to keep it.
func (t *translator) checkTLSProxy(w *draft) {
	image, reason := imageName(w.Image), manifest.Differs
	switch {
	case !w.mayServeHTTPS() || w.ext.Port != 0:
		return
	case hasWord(certificateProxies, image):
		reason = manifest.Unsupported
	case !hasWord(plainProxies, image):
		return
	}
	remove, behind := []string{w.Name}, []string(nil)
	for _, other := range t.workloads {
		if hasWord(certificateClients, imageName(other.Image)) {
			remove = append(remove, other.Name)
		} else if other != w && w.proxiesTo(other) {
			behind = append(behind, other.Name)
		}
	}
	t.add(reason, w.at(""), "is a TLS proxy, but gateways terminate TLS and obtain the certificates. Remove %s, and set x-fairlead.hostNames for %s. "+
		"Move any authentication, paths and headers to an HTTPRoute first. To keep the proxy, make it serve plain HTTP, and set x-fairlead.port",
		strings.Join(remove, " and "), cmp.Or(strings.Join(behind, " and "), "the service behind it"))
}

// proxiesTo reports whether the proxy w appears to pass requests to other.
func (w *draft) proxiesTo(other *draft) bool {
	isCalled := slices.ContainsFunc(w.calls, func(c call) bool { return c.to == other })
	if isCalled || other.hasProxyLabels() || other.Environment["VIRTUAL_HOST"] != nil {
		return true
	}
	if w.NetworkMode != "host" {
		return false
	}
	for _, c := range addressesIn(strings.Join(w.mountedTexts(), "\n")) {
		isPublished := func(p types.ServicePortConfig) bool { return p.Published == strconv.Itoa(c.port) }
		if hasWord("localhost 127.0.0.1", c.host) && slices.ContainsFunc(other.Ports, isPublished) {
			return true
		}
	}
	return false
}
