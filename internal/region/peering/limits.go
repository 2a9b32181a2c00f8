package peering

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// Limits on what one peer can make this region hold.
const (
	maxAddresses        = 16
	maxGateways         = 1024
	maxRevoked          = 5000
	maxServices         = 5000
	maxBundleBytes      = 16 << 10
	maxSummaryBytes     = 1 << 20
	maxDeclarationBytes = 1536 << 10
	maxMessageBytes     = 32 << 20
	maxViewBytes        = 64 << 20 // of all its views together, as estimated by viewSize
)

func checkRegion(name string) error {
	if !naming.IsDNSLabel(name) {
		return errcode.New(errcode.Invalid, "use up to 63 lowercase letters, digits and hyphens", "invalid region %.80q", name)
	}
	return nil
}

func checkAddresses(addresses []string, limit int) error {
	if len(addresses) > limit {
		return errcode.New(errcode.Invalid, "", "%d addresses exceed the limit of %d", len(addresses), limit)
	}
	for _, address := range addresses {
		if err := validate.Address(strings.ToLower(address)); err != nil {
			return errcode.New(errcode.Invalid, "use HOST:PORT", "invalid address: %w", err)
		}
	}
	return nil
}

func checkIdentity(id *pb.PeerIdentity) error {
	if domain, err := spiffeid.TrustDomainFromString(id.GetTrustDomain()); err != nil || domain.Name() != id.GetTrustDomain() || len(domain.Name()) > 255 {
		return fmt.Errorf("invalid trust domain %.80q", id.GetTrustDomain())
	}
	if len(id.GetBundle()) > maxBundleBytes {
		return fmt.Errorf("the CA bundle exceeds %d bytes", maxBundleBytes)
	}
	roots, err := credential.ParseCerts(id.GetBundle())
	if err != nil {
		return fmt.Errorf("invalid CA bundle: %w", err)
	}
	for _, root := range roots {
		if !root.IsCA {
			return errors.New("the CA bundle has a certificate that is not a CA")
		}
	}
	if len(id.GetAddresses()) == 0 {
		return errors.New("the control plane has no address")
	}
	return cmp.Or(checkRegion(id.GetRegion()), checkAddresses(id.GetAddresses(), maxAddresses))
}

func checkSummary(s *pb.PeerSummary, region, trustDomain string) error {
	switch id := s.GetIdentity(); {
	case id.GetRegion() != region || id.GetTrustDomain() != trustDomain:
		return fmt.Errorf("it describes region %.80q in trust domain %.80q", id.GetRegion(), id.GetTrustDomain())
	case proto.Size(s) > maxSummaryBytes || len(s.GetRevoked()) > maxRevoked:
		return errors.New("the summary is too large")
	case s.GetAdmitPercent() > 100:
		return fmt.Errorf("it admits %d%% of its traffic", s.GetAdmitPercent())
	case slices.ContainsFunc(s.GetRevoked(), func(subject string) bool { return !crossesRegions(subject) }):
		return errors.New("a revoked identity is not that of a gateway or control plane")
	}
	return cmp.Or(checkIdentity(s.GetIdentity()), checkAddresses(s.GetGateways(), maxGateways))
}

// crossesRegions reports whether an identity, given as ROLE/NAME, can connect to other regions.
func crossesRegions(subject string) bool {
	role, name, _ := strings.Cut(subject, "/")
	return (role == string(identity.Gateway) || role == string(identity.Control)) && identity.CheckName(name) == nil
}

// viewSize estimates the memory that a view occupies.
func viewSize(v *view.Service) int {
	const overhead = 128 // of each element
	size := overhead + len(v.Name) + len(v.Owner) + len(v.Protocol) + len(v.Unrecognized) + len(v.Epoch.Incarnation) + len(v.Epoch.Nonce)
	add := func(texts ...string) {
		for _, text := range texts {
			size += 16 + len(text)
		}
	}
	for i := range v.Endpoints {
		e := &v.Endpoints[i]
		add(e.ID, e.Revision, e.Address, e.Region, e.Zone, string(e.Verdict), string(e.Metadata), string(e.Unrecognized))
	}
	for _, z := range v.Zones {
		add(z.Group, z.Zone, string(z.Unrecognized))
	}
	for key, value := range v.Labels {
		add(key, value)
	}
	for _, t := range v.Tags {
		add(t.Name, string(t.Unrecognized))
		add(t.Revisions...)
	}
	for _, s := range v.Shares {
		add(s.Source, string(s.Unrecognized))
		add(s.Revisions...)
	}
	for _, p := range v.Ports {
		add(p.Name, string(p.Protocol), string(p.Unrecognized))
	}
	for _, p := range v.Protocols {
		add(p.Revision, string(p.Protocol), string(p.Unrecognized))
	}
	for _, d := range v.Directory {
		add(slices.Concat(d.Aliases, d.Tags, d.Callers, d.CallersOnAllPaths, []string{d.Name, d.CallerPaths, d.Application, d.Claimant, string(d.Unrecognized)})...)
	}
	add(slices.Concat(v.Callers, v.CallersOnAllPaths, v.Aliases, v.ConsulTags, []string{v.CallerPaths, v.Application, v.Claimant})...)
	return size
}
