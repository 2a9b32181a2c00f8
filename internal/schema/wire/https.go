package wire

import (
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// These limits keep an HTTPS report below gRPC's default message size of 4 MiB.
const (
	maxReportedCertificates  = 4000
	maxCertificateErrorBytes = 600
)

// HTTPSReportProto converts r, keeping its first 4,000 certificates and shortening long errors.
func HTTPSReportProto(r *routing.HTTPSReport) *pb.HTTPSReport {
	shorten := func(s string) string {
		return strings.ToValidUTF8(s[:min(len(s), maxCertificateErrorBytes)], "")
	}
	out := &pb.HTTPSReport{Port: uint32(r.Port), Error: shorten(r.ReloadError)}
	for _, c := range r.Certificates[:min(len(r.Certificates), maxReportedCertificates)] {
		out.Certificates = append(out.Certificates, &pb.HostCertificate{
			Service: c.Service, Host: c.Host, Acme: c.ACME, NotAfter: TimestampProto(c.NotAfter), Error: shorten(c.Error),
		})
	}
	return out
}

// HTTPSReport converts a gateway's report, keeping its first 4,000 certificates.
func HTTPSReport(m *pb.HTTPSReport) *routing.HTTPSReport {
	out := &routing.HTTPSReport{Port: uint16(m.GetPort()), ReloadError: m.GetError()}
	for _, p := range m.GetCertificates()[:min(len(m.GetCertificates()), maxReportedCertificates)] {
		c := routing.HostCertificate{Service: p.GetService(), Host: p.GetHost(), ACME: p.GetAcme(), Error: p.GetError()}
		if p.GetNotAfter() != nil {
			c.NotAfter = p.GetNotAfter().AsTime()
		}
		out.Certificates = append(out.Certificates, c)
	}
	return out
}
