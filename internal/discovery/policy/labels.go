package policy

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
)

const (
	maxLabels = 32
	labelName = `[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?`
	labelHint = "use up to 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit"
)

// Labels follow the Kubernetes syntax, so that they can be imported unchanged.
var (
	labelKey   = regexp.MustCompile(`^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?` + labelName + `$`)
	labelValue = regexp.MustCompile(`^(` + labelName + `)?$`)
)

func checkLabels(labels map[string]string) (errs []error) {
	if len(labels) > maxLabels {
		return []error{fmt.Errorf("labels has %d entries: use at most %d", len(labels), maxLabels)}
	}
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if !labelKey.MatchString(k) {
			errs = append(errs, fmt.Errorf("invalid label key %q: %s, optionally prefixed by DOMAIN/", k, labelHint))
		} else if !labelValue.MatchString(labels[k]) {
			errs = append(errs, fmt.Errorf("invalid value %q for label %s: %s", labels[k], k, labelHint))
		}
	}
	return errs
}
