package fleet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
)

// SelfReportPath is the HTTP path to which an instance sends its self-reports.
const SelfReportPath = "/v1/self"

const (
	maxDocumentSize = 64 << 10
	// maxDiscardSize limits how many bytes of an oversized body are read before responding.
	maxDiscardSize = 16 << 20
)

// SelfReportDocument is the JSON form in which applications write a self-report.
type SelfReportDocument struct {
	// Instance is optional, because the receiver identifies the instance.
	Instance     string                        `json:"instance,omitempty"`
	Ready        *bool                         `json:"ready,omitempty"` // defaults to true
	Draining     bool                          `json:"draining"`
	Dependencies map[string]dependencyDocument `json:"dependencies,omitempty"` // keyed by name
}

type dependencyDocument struct {
	DegradedFraction float64 `json:"degraded"` // from 0 (healthy) to 1
	Detail           string  `json:"detail,omitempty"`
}

// Document returns the JSON form of an instance's report.
func (r SelfReport) Document(instance string) SelfReportDocument {
	doc := SelfReportDocument{Instance: instance, Ready: new(!r.Unready), Draining: r.Draining, Dependencies: map[string]dependencyDocument{}}
	for _, d := range r.Dependencies {
		doc.Dependencies[d.Name] = dependencyDocument{DegradedFraction: float64(d.Degraded) / 1000, Detail: d.Detail}
	}
	return doc
}

// ReadSelfReport decodes and validates a request body that holds a [SelfReportDocument]. instance is
// the instance that the document names, if any.
func ReadSelfReport(body io.Reader) (r SelfReport, instance string, err error) {
	var doc SelfReportDocument
	limited := &io.LimitedReader{R: body, N: maxDocumentSize}
	dec := json.NewDecoder(limited)
	dec.DisallowUnknownFields()
	switch err := dec.Decode(&doc); {
	case limited.N == 0:
		// Drain the body, or a client that is still writing gets a reset instead of the error.
		_, _ = io.CopyN(io.Discard, body, maxDiscardSize)
		return r, "", fmt.Errorf("request body exceeds %d KiB", maxDocumentSize>>10)
	case err != nil:
		return r, "", err
	case dec.More():
		return r, "", errors.New("request body contains more than one JSON value")
	}
	r = SelfReport{Unready: doc.Ready != nil && !*doc.Ready, Draining: doc.Draining}
	for _, name := range slices.Sorted(maps.Keys(doc.Dependencies)) {
		degraded, err := Thousandths(doc.Dependencies[name].DegradedFraction)
		if err != nil {
			return r, "", fmt.Errorf("dependency %q: %w", name, err)
		}
		r.Dependencies = append(r.Dependencies, DependencyReport{Name: name, Degraded: degraded, Detail: doc.Dependencies[name].Detail})
	}
	return r, doc.Instance, r.Validate()
}
