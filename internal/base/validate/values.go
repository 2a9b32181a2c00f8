package validate

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"sync"
)

func checkLength(n, limit int) error {
	if n > limit {
		return fmt.Errorf("too long: %d bytes, the limit is %d", n, limit)
	}
	return nil
}

// Identifier returns an error unless s is at most 512 bytes of printable text.
func Identifier(s string) error {
	if err := checkLength(len(s), maxIdentifierBytes); err != nil {
		return err
	}
	if strings.ContainsFunc(s, unprintable) {
		return fmt.Errorf("%q contains an unprintable character", s)
	}
	return nil
}

// Label validates a zone or revision name: up to 128 printable ASCII characters, without spaces.
func Label(s string) error {
	if err := checkLength(len(s), maxLabelBytes); err != nil {
		return err
	}
	if strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return fmt.Errorf("%q must be printable ASCII without spaces", s)
	}
	return nil
}

var (
	dnsName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*$`) })
	// Many resolvers read names such as 127.1 and 0x7f000001 as IPv4 addresses.
	numericName = regexp.MustCompile(`(^|\.)([0-9]+|0x[0-9a-f]*)$`)
)

// Address accepts HOST:PORT only in its canonical spelling, so addresses can be compared as strings.
func Address(s string) error {
	if err := checkLength(len(s), 253+len(":65535")); err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(s)
	number, portErr := strconv.ParseUint(port, 10, 16)
	host = strings.ToLower(host)
	ip, ipErr := netip.ParseAddr(host)
	if ipErr == nil {
		host = ip.Unmap().WithZone("").String()
	}
	validHost := ipErr == nil || dnsName().MatchString(host) && !numericName.MatchString(host)
	if err != nil || portErr != nil || number == 0 || !validHost {
		return fmt.Errorf("%q is not a valid HOST:PORT", s)
	}
	if canonical := net.JoinHostPort(host, strconv.FormatUint(number, 10)); s != canonical {
		return fmt.Errorf("%q must be written as %q", s, canonical)
	}
	return nil
}
