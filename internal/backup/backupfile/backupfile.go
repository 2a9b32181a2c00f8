// Package backupfile reads and writes backups. A backup is a tar archive, compressed with zstd and
// encrypted with age. Its entries are in this order:
//
//	manifest.json        the Manifest
//	documents/N.jsonl    the store's documents, ordered by kind and name
//	keys.json            the Keys
//	bucket/NAME          artifacts and audit segments
//	trailer.json         the Trailer
//
// A second tar archive follows in the same stream. Files of earlier releases lack it.
//
//	volumes/NAME/N       the pieces of a volume's own tar archive
//	backup.json          a BackupRecord
//
// Entry names are never used as file paths, and memory use does not depend on the size of a backup.
package backupfile

import (
	"time"
)

const (
	entryManifest  = "manifest.json"
	entryDocuments = "documents/"
	entryKeys      = "keys.json"
	entryBucket    = "bucket/"
	entryTrailer   = "trailer.json"

	artifactPrefix = "artifacts/sha256:"
	auditPrefix    = "audit/"
)

const (
	// batchBytes is the size at which an entry of documents is complete.
	batchBytes = 1 << 20
	// maxBatchBytes allows for the largest document, with every byte escaped.
	maxBatchBytes    = 32 << 20
	maxMetadataBytes = 4 << 20
	maxBlobBytes     = 4 << 30
	maxKinds         = 1000
	maxKindBytes     = 256
	windowBytes      = 2 << 20
	// maxSequence leaves room for later commits in a signed 64-bit column.
	maxSequence = 1 << 62
)

// Manifest identifies a backup and the region that it was made of.
type Manifest struct {
	DataFormat  int       `json:"dataFormat"`
	ID          string    `json:"id"` // a ULID
	Time        time.Time `json:"time"`
	Region      string    `json:"region"`
	Version     string    `json:"version"` // of the control plane
	Engine      string    `json:"engine"`
	Incarnation string    `json:"incarnation"`
	// BucketOmitted means that the backup has no artifacts and no audit segments.
	BucketOmitted bool `json:"bucketOmitted,omitempty"`
}

// Document is a document of the store. Body is a string so that it is preserved byte for byte.
type Document struct {
	Kind    string `json:"kind"`
	Name    string `json:"name"`
	Version uint64 `json:"version"`
	Body    string `json:"body"`
}

// Keys is a region's key material.
type Keys struct {
	// CA holds the files of the CA directory, by name.
	CA map[string][]byte `json:"ca"`
	// Secret is the content of the secret key file, or empty if the region has none yet.
	Secret []byte `json:"secret,omitempty"`
}

// Trailer holds what is known only at the end of a backup.
type Trailer struct {
	// Sequence identifies the newest commit in the snapshot.
	Sequence uint64 `json:"sequence"`
	// MissingArtifacts lists the digests that documents refer to, but that the bucket did not have.
	MissingArtifacts []string `json:"missingArtifacts,omitempty"`
}

// Summary describes a backup that was read to its end. It holds no secrets.
type Summary struct {
	Manifest
	Trailer
	// CA is the fingerprint of the original root, which identifies the CA even after it is retired.
	CA string
	// Roots holds the fingerprints of the trusted roots, starting with the one that signs.
	Roots                    []string
	HasSecretKey             bool
	Documents                map[string]int64 // by kind
	Artifacts, AuditSegments int64
	SizeBytes                int64
	// Suspended is what a restore of the backup suspends. Reading a file does not set it.
	Suspended []SuspendedWork
	// These are set by a restore.
	Trusted []Trust
	Kept    []Restriction
	Waiting Waiting
	// OwnHosts lists the hosts of the `fairlead up` that made the backup, and OtherHosts the other active ones.
	OwnHosts, OtherHosts []string
	LostHosts            []string // as the user has declared
}

// Kinds of [Trust].
const (
	TrustedToken = "token"
	TrustedPeer  = "peer"
	TrustedRoot  = "root"
)

// Trust is a credential that a restore makes valid, although it may have been revoked since the backup.
type Trust struct {
	Kind, Name string // Name is the token's ID, the peer's region or the root's fingerprint
	User       string // of a token
	Retired    bool   // the audit log shows that the root was retired
}

// Kinds of [SuspendedWork].
const (
	SuspendedSchedule = "schedule"
	SuspendedRun      = "run"
	SuspendedQueue    = "queue"
)

// SuspendedWork is work in a backup that would repeat an external effect.
type SuspendedWork struct {
	Kind, Name string // Name is that of the job, run or queue
	// Count is the number of scheduled times that have passed, up to 100, or else of tasks.
	Count int
}
