package backupfile

import (
	"archive/tar"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

// Reasons of the [errcode.Invalid] errors that this package returns.
const (
	ReasonCorrupt    = "BackupCorrupt"
	ReasonWrongKey   = "WrongBackupKey"
	ReasonDataFormat = "BackupDataFormat"
)

// Visitor receives the contents of a backup. All fields are optional. An error ends the reading, and
// is returned unchanged. The documents are in the data format that the manifest names.
type Visitor struct {
	Manifest func(Manifest) error
	Document func(Document) error
	Keys     func(Keys) error
	Blob     func(name string, content io.Reader) error
	// Without Volume, a backup that has volumes is read and checked only up to them, and Record is not called.
	// An archive that was discarded ends with an error, which is then ignored, and its volume is visited again.
	Volume func(name string, archive io.Reader) error
	Record func(*pb.BackupRecord)
}

// Corrupt returns the error for a backup whose content is unusable.
func Corrupt(cause error) error {
	return invalid(ReasonCorrupt, "use another backup, or copy the file again", "the backup is corrupt or truncated: %w", cause)
}

func invalid(reason, hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...).WithReason(reason)
}

// stopError carries an error that does not mean that the backup is corrupt.
type stopError struct{ error }

func stop(err error) error {
	if err == nil {
		return nil
	}
	return stopError{err}
}

// reader checks the entries of an archive and passes them to a Visitor.
type reader struct {
	archive *tar.Reader
	entry   *tar.Header // the current one
	visitor Visitor
	summary Summary

	previous   Document
	maxVersion uint64
}

// read reads a decrypted backup to its end.
func read(decrypted io.Reader, v Visitor) (Summary, error) {
	content, err := newDecompressor(decrypted)
	if err != nil {
		return Summary{}, err
	}
	defer content.Close()
	return readPlain(content, v)
}

// readPlain is like read, for a backup that is not compressed.
func readPlain(content io.Reader, v Visitor) (Summary, error) {
	r := &reader{archive: tar.NewReader(content), visitor: v, summary: Summary{Documents: map[string]int64{}}}
	skipped, err := false, r.readEntries()
	if err == nil {
		skipped, err = readVolumes(content, v)
	}
	if err == nil && !skipped {
		err = expectEnd(content) // age authenticates the last chunk only when it is read
	}
	if stopped, ok := errors.AsType[stopError](err); ok {
		return Summary{}, stopped.error
	} else if err != nil {
		return Summary{}, Corrupt(err)
	}
	return r.summary, nil
}

func expectEnd(r io.Reader) error {
	const maxPadding = 1 << 20
	_, err := io.CopyN(io.Discard, r, maxPadding)
	if err == io.EOF {
		return nil
	}
	return cmp.Or(err, errors.New("it has data after the archive"))
}

func (r *reader) readEntries() error {
	if err := r.next(); err != nil {
		return err
	}
	for _, section := range []struct {
		name     string // a prefix if the section is repeated
		repeated bool
		maxBytes int64
		read     func() error
	}{
		{entryManifest, false, maxMetadataBytes, r.readManifest},
		{entryDocuments, true, maxBatchBytes, r.readDocuments},
		{entryKeys, false, maxMetadataBytes, r.readKeys},
		{entryBucket, true, maxBlobBytes, r.readBlob},
		{entryTrailer, false, maxMetadataBytes, r.readTrailer},
	} {
		if !section.repeated && r.entry.Name != section.name {
			return fmt.Errorf("expected %s, found %.100q", section.name, r.entry.Name)
		}
		for more := true; more && strings.HasPrefix(r.entry.Name, section.name); more = section.repeated {
			if r.entry.Typeflag != tar.TypeReg || r.entry.Size > section.maxBytes {
				return fmt.Errorf("%.100q is not a regular file of at most %d bytes", r.entry.Name, section.maxBytes)
			}
			if err := section.read(); err != nil {
				return err
			}
			if err := r.next(); err != nil {
				return err
			}
		}
	}
	if r.entry.Typeflag != 0 {
		return fmt.Errorf("unexpected entry %.100q", r.entry.Name)
	}
	return nil
}

// next moves to the next entry, which is the zero Header at the end of the archive.
func (r *reader) next() (err error) {
	if r.entry, err = r.archive.Next(); err == io.EOF {
		r.entry, err = &tar.Header{}, nil
	}
	return err
}

var identifier = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[0-9A-Za-z]{1,64}$`) })

func (r *reader) readManifest() error {
	m := &r.summary.Manifest
	if err := json.NewDecoder(r.archive).Decode(m); err != nil {
		return err
	}
	if migrate.Check(m.DataFormat) != nil {
		return stop(invalid(ReasonDataFormat, "restore it with the Fairlead version that made it",
			"the backup has data format %d (Fairlead %.40q), but this binary reads formats up to %d", m.DataFormat, m.Version, dataformat.Version))
	}
	// The incarnation becomes part of names in the bucket.
	if !identifier().MatchString(m.ID) || !identifier().MatchString(m.Incarnation) {
		return errors.New("the manifest has an invalid ID or incarnation")
	}
	if r.visitor.Manifest == nil {
		return nil
	}
	return stop(r.visitor.Manifest(*m))
}

func (r *reader) readDocuments() error {
	for decoder := json.NewDecoder(r.archive); ; {
		var d Document
		if err := decoder.Decode(&d); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if cmp.Or(cmp.Compare(d.Kind, r.previous.Kind), cmp.Compare(d.Name, r.previous.Name)) <= 0 || d.Version == 0 {
			return fmt.Errorf("document %.100q is repeated, out of order or has no version", d.Kind+"/"+d.Name)
		}
		r.previous, r.maxVersion = d, max(r.maxVersion, d.Version)
		if r.summary.Documents[d.Kind]++; len(r.summary.Documents) > maxKinds || len(d.Kind) > maxKindBytes {
			return errors.New("it has too many kinds of documents, or one whose name is too long")
		}
		if r.visitor.Document != nil {
			if err := r.visitor.Document(d); err != nil {
				return stop(err)
			}
		}
	}
}

func (r *reader) readKeys() error {
	var k Keys
	if err := json.NewDecoder(r.archive).Decode(&k); err != nil {
		return err
	}
	ca, err := identity.ImportCA(k.CA)
	if err != nil {
		return err
	}
	r.summary.CA, r.summary.HasSecretKey = ca.Origin(), len(k.Secret) > 0
	for _, root := range ca.Trusted {
		r.summary.Roots = append(r.summary.Roots, credential.Fingerprint(root))
	}
	if r.visitor.Keys == nil {
		return nil
	}
	return stop(r.visitor.Keys(k))
}

func (r *reader) readBlob() error {
	name := strings.TrimPrefix(r.entry.Name, entryBucket)
	digest, isArtifact := strings.CutPrefix(name, artifactPrefix)
	if bucket.CheckName(name) != nil || !isArtifact && !strings.HasPrefix(name, auditPrefix) {
		return fmt.Errorf("%.100q is neither an artifact nor an audit segment", name)
	}
	sum := sha256.New()
	content := io.TeeReader(r.archive, sum)
	if r.visitor.Blob != nil {
		if err := r.visitor.Blob(name, content); err != nil {
			return stop(err)
		}
	}
	if _, err := io.Copy(io.Discard, content); err != nil {
		return err
	}
	if !isArtifact {
		r.summary.AuditSegments++ // checked by `cluster audit verify`, for which damage is evidence
	} else if r.summary.Artifacts++; hex.EncodeToString(sum.Sum(nil)) != digest {
		return fmt.Errorf("%s does not match its digest", name)
	}
	return nil
}

func (r *reader) readTrailer() error {
	t := &r.summary.Trailer
	if err := json.NewDecoder(r.archive).Decode(t); err != nil {
		return err
	}
	if t.Sequence < max(r.maxVersion, 1) || t.Sequence > maxSequence {
		return fmt.Errorf("commit %d is not valid for documents with versions up to %d", t.Sequence, r.maxVersion)
	}
	return nil
}
