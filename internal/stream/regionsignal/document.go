// Package regionsignal reads and writes the out-of-band signal that evacuates a region without any
// control plane. The signal is a signed document at several locations, or a set of Route 53 ARC routing
// controls. See docs/adr/0072.
package regionsignal

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

const (
	documentType     = "fairlead-signal+json" // the JWS typ header
	maxDocumentBytes = 64 << 10
	maxSequence      = 1 << 62
	// maxSequenceJump limits how far one document advances a reader, so that neither a mistake nor a
	// stolen key can use up all sequences.
	maxSequenceJump = 1_000_000
)

// Problem is the reason why a location provides no usable signal.
type Problem string

// The problems. With each of them, the accepted signal stays in effect.
const (
	Unreadable      Problem = "Unreadable"
	Missing         Problem = "Missing"
	Malformed       Problem = "Malformed" // including too large
	Untrusted       Problem = "Untrusted" // not signed by a trusted key
	WrongFederation Problem = "WrongFederation"
	AllOff          Problem = "AllOff"
	Stale           Problem = "Stale"    // older than the accepted signal, as after a replay
	Conflict        Problem = "Conflict" // the accepted sequence with other content
	SequenceJump    Problem = "SequenceJump"
)

type problemError struct {
	problem Problem
	message string
}

func (e *problemError) Error() string { return e.message }

func problemf(p Problem, format string, args ...any) error {
	return &problemError{p, fmt.Sprintf(format, args...)}
}

// ProblemOf classifies the error of a [Reading]. It returns "" for nil.
func ProblemOf(err error) Problem {
	if e, ok := errors.AsType[*problemError](err); ok {
		return e.problem
	}
	if err != nil {
		return Unreadable
	}
	return ""
}

// Document is the content that a key signs. It is stored as a JWS in compact serialization.
type Document struct {
	Federation string            `json:"federation"`
	Regions    []string          `json:"regions"` // all regions, so that readers can tell if none is on
	Signal     federation.Signal `json:"signal"`
}

func (d Document) validate() error {
	if d.Signal.Sequence == 0 || d.Signal.Sequence > maxSequence || d.Signal.Observed {
		return problemf(Malformed, "invalid sequence %d", d.Signal.Sequence)
	}
	for name, r := range d.Signal.Regions {
		if !slices.Contains(d.Regions, name) || r.OffSequence == 0 || r.OffSequence > d.Signal.Sequence || r.LimitPercent != 0 {
			return problemf(Malformed, "invalid entry for region %q", name)
		}
	}
	if !slices.ContainsFunc(d.Regions, func(name string) bool { return !d.Signal.Regions[name].Off }) {
		return problemf(AllOff, "the document turns every region off")
	}
	return nil
}

func sign(d Document, key ed25519.PrivateKey) ([]byte, error) {
	payload, err := json.Marshal(d)
	if err != nil {
		return nil, err
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: key}, new(jose.SignerOptions).WithType(documentType))
	if err != nil {
		return nil, err
	}
	signed, err := signer.Sign(payload)
	if err != nil {
		return nil, err
	}
	text, err := signed.CompactSerialize()
	return []byte(text + "\n"), err
}

// verify returns the document in content if it is valid and signed for the federation by a trusted key.
// Its errors quote nothing that has not been verified.
func verify(content []byte, trust federation.SignalSources) (Document, error) {
	if len(content) > maxDocumentBytes {
		return Document{}, problemf(Malformed, "the document is larger than %d KiB", maxDocumentBytes>>10)
	}
	signed, err := jose.ParseSignedCompact(strings.TrimSpace(string(content)), []jose.SignatureAlgorithm{jose.EdDSA})
	if err != nil || signed.Signatures[0].Protected.ExtraHeaders[jose.HeaderType] != documentType {
		return Document{}, problemf(Malformed, "the content is not a signal document")
	}
	for _, text := range trust.PublicKeys {
		key, err := parsePublicKey(text)
		if err != nil {
			continue
		}
		payload, err := signed.Verify(key)
		if err != nil {
			continue
		}
		var d Document
		if err := json.Unmarshal(payload, &d); err != nil {
			return Document{}, problemf(Malformed, "cannot decode the document: %v", err)
		}
		if d.Federation != trust.Federation {
			return Document{}, problemf(WrongFederation, "the document is for federation %q, not %q", d.Federation, trust.Federation)
		}
		if err := d.validate(); err != nil {
			return Document{}, err
		}
		return d, nil
	}
	return Document{}, problemf(Untrusted, "the document is not signed by a trusted key")
}

func parsePublicKey(text string) (ed25519.PublicKey, error) {
	key, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(key) != ed25519.PublicKeySize {
		return nil, errcode.New(errcode.Invalid, "use the keys that `fairlead region signal keygen` writes", "a public key must be 32 bytes in base64")
	}
	return key, nil
}

// Compare returns an error unless a reader that has accepted one signal may use next, which is either
// the same or its successor.
func Compare(accepted, next federation.Signal) error {
	switch {
	case next.Sequence < accepted.Sequence:
		return problemf(Stale, "sequence %d is older than sequence %d", next.Sequence, accepted.Sequence)
	case next.Sequence == accepted.Sequence && !next.Equal(accepted):
		return problemf(Conflict, "sequence %d has been seen with other content", next.Sequence)
	case accepted.Sequence > 0 && next.Sequence-accepted.Sequence > maxSequenceJump:
		return problemf(SequenceJump, "sequence %d is more than %d ahead of sequence %d", next.Sequence, maxSequenceJump, accepted.Sequence)
	}
	return nil
}
