package userfile

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// The errors of these functions complete a sentence that begins with the name of a field or flag.
var (
	errDuration    = invalid("must be a duration with a unit, such as 30s, 10m, 24h or 7d")
	errSeconds     = invalid("must be a number of seconds, or a duration such as 30s or 10m")
	errSize        = invalid("must be a size such as 512Mi or 2G")
	errMillibytes  = invalid("must be a size such as 512Mi or 2G; the suffix m means thousandths of a byte")
	errCores       = invalid("must be a number of cores such as 2, 0.5 or 500m")
	errCount       = invalid("must be a whole number from 0 to 2147483647")
	errWhole       = invalid("must be a whole number")
	errLeadingZero = invalid("must have no leading zero, which some programs take for octal")
	errNumber      = invalid("must be a number such as 2 or 0.5")
	errBool        = invalid("must be true or false")
)

func invalid(message string) error { return errcode.New(errcode.Invalid, "", "%s", message) }

const (
	day          = 24 * time.Hour
	durationPart = `([0-9]+\.?[0-9]*|\.[0-9]+) ?([nuµm]?s|m|h|d|y) ?`
	// DurationPattern is the regular expression for a duration that is not negative.
	DurationPattern = `^(0|(` + durationPart + `)+)$`
)

var (
	durationSyntax = regexp.MustCompile(DurationPattern)
	durationParts  = regexp.MustCompile(durationPart)
	// quantitySyntax excludes negative quantities, and exponents that would take very long to evaluate.
	quantitySyntax = regexp.MustCompile(`^[0-9.]{1,24}([mkMGTP]|[KMGTP]i|[eE][+-]?[0-9]{1,2})?$`)
	bytesSuffix    = regexp.MustCompile(`^([0-9.]+) ?([KMGTP]i)?B$`)
	leadingZero    = regexp.MustCompile(`^[-+]?0[0-9_]+$`)
)

// Duration parses text such as 30s, 1h30m, 1.5d or 5y. Years are whole, and are rounded up to include leap days.
func Duration(text string) (time.Duration, error) {
	unsigned, negative := strings.CutPrefix(text, "-")
	if !durationSyntax.MatchString(unsigned) {
		return 0, errDuration
	}
	var sum time.Duration
	for _, part := range durationParts.FindAllStringSubmatch(unsigned, -1) {
		d, ok := durationOf(part[1], part[2])
		if !ok || d > math.MaxInt64-sum {
			return 0, errDuration
		}
		sum += d
	}
	if negative {
		return -sum, nil
	}
	return sum, nil
}

func durationOf(number, unit string) (_ time.Duration, ok bool) {
	switch unit {
	case "y":
		years, err := strconv.ParseUint(number, 10, 8) // more would overflow
		return time.Duration(years*365+(years+3)/4) * day, err == nil
	case "d":
		hours, err := time.ParseDuration(number + "h")
		return 24 * hours, err == nil && hours <= math.MaxInt64/24
	}
	d, err := time.ParseDuration(number + unit)
	return d, err == nil
}

// Seconds parses a field whose number is in seconds. It may also be written as a [Duration].
func Seconds(text string) (float64, error) {
	if leadingZero.MatchString(text) {
		return 0, errLeadingZero
	}
	seconds, err := Number(text)
	if d, durationErr := Duration(text); durationErr == nil {
		seconds, err = d.Seconds(), nil
	}
	if err != nil || seconds < 0 || seconds > math.MaxInt32 {
		return 0, errSeconds
	}
	return seconds, nil
}

// Size returns the number of bytes in a Kubernetes quantity such as 512Mi, which may also be written as 512 MiB. Empty means 0.
func Size(text string) (int64, error) {
	bytes, ok := quantity(bytesSuffix.ReplaceAllString(text, "$1$2"), 0)
	switch {
	case !ok:
		return 0, errSize
	case strings.HasSuffix(text, "m") && bytes > 0 && bytes < 1<<10: // Kubernetes itself writes 1.2Gi as 1288490188800m
		return 0, errMillibytes
	}
	return bytes, nil
}

// MilliCores returns the thousandths of a core in a quantity such as 1.5 or 500m. Empty means 0.
func MilliCores(text string) (int64, error) {
	milli, ok := quantity(text, resource.Milli)
	if !ok {
		return 0, errCores
	}
	return milli, nil
}

func quantity(text string, scale resource.Scale) (_ int64, ok bool) {
	if !quantitySyntax.MatchString(text) {
		return 0, text == ""
	}
	q, err := resource.ParseQuantity(text)
	return q.ScaledValue(scale), err == nil && q.CmpInt64(1<<52) < 0
}

// Whole parses a whole number such as 1000, 1_000 or 0x3e8.
func Whole(text string) (int64, error) {
	if leadingZero.MatchString(text) {
		return 0, errLeadingZero
	}
	n, err := strconv.ParseInt(strings.TrimSuffix(text, ".0"), 0, 64)
	if err != nil {
		return 0, errWhole
	}
	return n, nil
}

// Count is like [Whole] for a number that is not negative, and fits in the API's fields.
func Count(text string) (int32, error) {
	n, err := Whole(text)
	if errors.Is(err, errLeadingZero) {
		return 0, err
	}
	if err != nil || n < 0 || n > math.MaxInt32 {
		return 0, errCount
	}
	return int32(n), nil
}

// Number parses a finite number.
func Number(text string) (float64, error) {
	x, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(x) || math.IsInf(x, 0) {
		return 0, errNumber
	}
	return x, nil
}

// Bool parses true or false, in any case, and their spellings in YAML 1.1 and in shells.
func Bool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "yes", "on", "t", "y", "1":
		return true, nil
	case "false", "no", "off", "f", "n", "0":
		return false, nil
	}
	return false, errBool
}
