package options

import (
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// RegionName is the name of a region, or empty.
type RegionName string

// Validate rejects a non-empty region name that is not a DNS label.
func (r RegionName) Validate() error {
	if r != "" && !naming.IsDNSLabel(string(r)) {
		return fmt.Errorf("invalid region %q: use up to 63 lowercase letters, digits and hyphens", r)
	}
	return nil
}

// Period is a whole number of hours, days or years, such as 36h, 90d or 5y.
type Period time.Duration

// UnmarshalText parses a period.
func (p *Period) UnmarshalText(text []byte) error {
	const longest = 100 * 366 * 24 * time.Hour
	d, err := userfile.Duration(string(text))
	if err != nil || d <= 0 || d > longest || d%time.Hour != 0 {
		return fmt.Errorf("invalid period %q: use hours, days or years between 1h and 100y, such as 36h, 90d or 5y", text)
	}
	*p = Period(d)
	return nil
}

// Range is an inclusive range of IDs or ports, written as FIRST-LAST or as one number.
type Range struct{ First, Last uint32 }

// UnmarshalText parses a range.
func (r *Range) UnmarshalText(text []byte) error {
	from, to, isRange := strings.Cut(string(text), "-")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseUint(from, 10, 31)
	last, lastErr := strconv.ParseUint(to, 10, 31)
	if firstErr != nil || lastErr != nil || first == 0 || first > last {
		return fmt.Errorf("invalid range %q: use two positive numbers, such as 20000-20999", text)
	}
	*r = Range{First: uint32(first), Last: uint32(last)}
	return nil
}

// MilliCPU is a number of thousandths of a core, written as a Kubernetes quantity.
type MilliCPU int64

// UnmarshalText parses a quantity.
func (m *MilliCPU) UnmarshalText(text []byte) error {
	n, err := userfile.MilliCores(string(text))
	*m = MilliCPU(n)
	return err
}

// Bytes is a number of bytes, written as a Kubernetes quantity.
type Bytes int64

// UnmarshalText parses a quantity.
func (m *Bytes) UnmarshalText(text []byte) error {
	bytes, err := userfile.Size(string(text))
	*m = Bytes(bytes)
	return err
}

// MiB is a size in mebibytes, written as their number or as a size with a unit.
type MiB uint32

// UnmarshalText parses a size, and rounds it up.
func (m *MiB) UnmarshalText(text []byte) error {
	size := string(text)
	if strings.Trim(size, "0123456789.") == "" {
		size += "Mi"
	}
	bytes, err := userfile.Size(size)
	*m = MiB(min((bytes+1<<20-1)>>20, math.MaxUint32))
	return err
}

// HostList has DNS names, wildcards for the names below a domain, IP addresses and networks.
type HostList []string

// Validate rejects any other entry.
func (l HostList) Validate() error {
	for _, entry := range l {
		_, err := netip.ParsePrefix(entry)
		if err != nil && validate.Address(net.JoinHostPort(strings.ToLower(strings.TrimPrefix(entry, "*.")), "1")) != nil {
			return fmt.Errorf("%q is not a DNS name, *.DOMAIN, an IP address or a network such as 10.0.8.0/24", entry)
		}
	}
	return nil
}

// Contains reports whether an entry covers a DNS name or IP address.
func (l HostList) Contains(host string) bool {
	ip, err := netip.ParseAddr(host)
	isIP, host := err == nil, strings.ToLower(host)
	return slices.ContainsFunc(l, func(entry string) bool {
		if entry = strings.ToLower(entry); !isIP {
			return entry == host || strings.HasPrefix(entry, "*.") && strings.HasSuffix(host, entry[1:])
		}
		network, _ := netip.ParsePrefix(entry) // the zero values match nothing
		address, _ := netip.ParseAddr(entry)
		return network.Contains(ip.Unmap()) || address == ip.Unmap()
	})
}
