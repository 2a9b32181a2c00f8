package xds

import (
	"net/netip"
	"strings"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/structpb"
)

// socketMatchNamespace holds the metadata with which an endpoint selects its cluster's TLS settings.
const socketMatchNamespace = "envoy.transport_socket_match"

func socketMatch(serverName string) *structpb.Struct {
	return &structpb.Struct{Fields: map[string]*structpb.Value{"serverName": structpb.NewStringValue(serverName)}}
}

// tlsMatches returns a cluster's TLS settings for each server name. caBundle is a file on Envoy's machine.
func tlsMatches(p part, caBundle string) (matches []*clusterv3.Cluster_TransportSocketMatch) {
	alpn := "http/1.1"
	if p.http2 {
		alpn = "h2"
	}
	for name := range strings.FieldsSeq(p.serverNames) {
		sni, kind, want := name, tlsv3.SubjectAltNameMatcher_DNS, name
		if ip, err := netip.ParseAddr(name); err == nil {
			sni, kind, want = "", tlsv3.SubjectAltNameMatcher_IP_ADDRESS, ip.String()
		}
		validation := &tlsv3.CertificateValidationContext{
			TrustedCa: &corev3.DataSource{Specifier: &corev3.DataSource_Filename{Filename: caBundle}},
			MatchTypedSubjectAltNames: []*tlsv3.SubjectAltNameMatcher{
				{SanType: kind, Matcher: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: want}}},
			},
		}
		settings := &tlsv3.UpstreamTlsContext{Sni: sni, CommonTlsContext: &tlsv3.CommonTlsContext{
			AlpnProtocols: []string{alpn}, TlsParams: &tlsv3.TlsParameters{TlsMaximumProtocolVersion: tlsv3.TlsParameters_TLSv1_3},
			ValidationContextType: &tlsv3.CommonTlsContext_ValidationContext{ValidationContext: validation},
		}}
		matches = append(matches, &clusterv3.Cluster_TransportSocketMatch{
			Name: name, Match: socketMatch(name),
			TransportSocket: &corev3.TransportSocket{
				Name: "envoy.transport_sockets.tls", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: pack(settings)},
			},
		})
	}
	return matches
}
