// Package secret stores versioned, encrypted secrets, binds revisions to their versions, and decides
// which hosts may read them.
package secret

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	kindSecret = kind.New[Secret]("secret")                                              // by name
	kindValues = kind.Define(kind.Of[valuesRecord]{Name: "secretvalue", Uncached: true}) // by NAME@VERSION
)

// kindUse is an empty record, by name, that is rewritten whenever a service starts to use the
// secret. Deletions are conditional on it. It is separate from the secret's own record so that
// concurrent deploys do not conflict with each other.
var kindUse = kind.New[struct{}]("secretuse")

const (
	// RetainedVersions is how many recent versions are kept, in addition to those that revisions use.
	RetainedVersions = 20

	maxAttempts = 10 // for a write that conflicts with concurrent writes
)

// Secret describes a secret without its values.
type Secret struct {
	Name string `json:"name"`
	// Namespace keeps the manifests of other namespaces from replacing the secret.
	Namespace string `json:"namespace"`
	// Latest is the highest version number so far. It outlives a deletion, so that an old revision never
	// receives the values of a new secret with the same name.
	Latest int `json:"latest"`
	// Versions is ordered oldest first. It is empty if the secret was deleted.
	Versions []Version `json:"versions,omitempty"`
}

// Version describes one immutable set of values.
type Version struct {
	Number int       `json:"number"`
	Keys   []string  `json:"keys"`
	By     string    `json:"by,omitempty"`
	At     time.Time `json:"at"`
	// WithRelease is set if the version came with a release of workloads. It has not served unless they did.
	WithRelease bool `json:"withRelease,omitempty"`
}

// KeysLostSince returns the keys of the given version that the latest one lacks.
func (s *Secret) KeysLostSince(version int) []string {
	i := slices.IndexFunc(s.Versions, func(v Version) bool { return v.Number == version })
	if i < 0 {
		return nil
	}
	latest := s.Versions[len(s.Versions)-1].Keys
	return slices.DeleteFunc(slices.Clone(s.Versions[i].Keys), func(key string) bool { return slices.Contains(latest, key) })
}

// find returns the number of the version that sel selects, or an [errcode.NotFound] error.
func (s *Secret) find(sel workload.SecretSelector) (int, error) {
	number := cmp.Or(sel.Version, s.Latest)
	i := slices.IndexFunc(s.Versions, func(v Version) bool { return v.Number == number })
	switch {
	case len(s.Versions) == 0:
		return 0, notFoundError(sel.Name)
	case i < 0:
		return 0, errcode.New(errcode.NotFound, "to list versions, run: fairlead status secret/"+s.Name,
			"secret %s has no version %d", s.Name, number)
	case sel.Key != "" && !slices.Contains(s.Versions[i].Keys, sel.Key):
		return 0, errcode.New(errcode.NotFound, "its keys are: "+strings.Join(s.Versions[i].Keys, ", "),
			"version %d of secret %s has no key %q", number, s.Name, sel.Key)
	}
	return number, nil
}

func notFoundError(name string) error {
	return errcode.New(errcode.NotFound, "to create it, run: fairlead secret set "+name+" --from-file FILE",
		"secret %s not found", name)
}

type valuesRecord struct {
	Sealed []byte `json:"sealed"`
}

// valuesKey names a version's record. It is also the associated data with which the values are sealed.
func valuesKey(name string, version int) store.Key {
	return store.Key{Kind: kindValues.Name, Name: fmt.Sprintf("%s@%d", name, version)}
}

// Store holds secrets. It is safe for concurrent use, including by several replicas.
type Store struct {
	Records store.Store
	Keyring *keyring.Keyring
}

// load returns a secret and the version of its record. A missing secret has no versions.
func (s *Store) load(ctx context.Context, name string) (Secret, uint64, error) {
	if err := workload.CheckSecretName(name); err != nil {
		return Secret{}, 0, err
	}
	secret, recordVersion, _, err := records.Get(ctx, s.Records, kindSecret, name)
	secret.Name = name
	return secret, recordVersion, err
}

// Get returns a secret, or an [errcode.NotFound] error.
func (s *Store) Get(ctx context.Context, name string) (Secret, error) {
	secret, _, err := s.load(ctx, name)
	if err == nil && len(secret.Versions) == 0 {
		err = notFoundError(name)
	}
	return secret, err
}

// List returns all secrets, ordered by name.
func (s *Store) List(ctx context.Context) ([]Secret, error) {
	all, err := records.List(ctx, s.Records, kindSecret, "")
	return slices.DeleteFunc(all, func(s Secret) bool { return len(s.Versions) == 0 }), err
}

// Read decrypts the selected values. The caller must have authorized their recipient.
func (s *Store) Read(ctx context.Context, sel workload.SecretSelector) (workload.SecretValues, error) {
	secret, _, err := s.load(ctx, sel.Name)
	if err != nil {
		return nil, err
	}
	version, err := secret.find(sel)
	if err != nil {
		return nil, err
	}
	values, err := s.decrypt(ctx, sel.Name, version)
	maps.DeleteFunc(values, func(key string, _ []byte) bool { return sel.Key != "" && key != sel.Key })
	return values, err
}

func (s *Store) decrypt(ctx context.Context, name string, version int) (values workload.SecretValues, err error) {
	key := valuesKey(name, version)
	r, _, found, err := records.Get(ctx, s.Records, kindValues, key.Name)
	if !found {
		return nil, cmp.Or(err, notFoundError(name))
	}
	plaintext, err := s.Keyring.Open(r.Sealed, []byte(key.String()))
	if err != nil {
		return nil, fmt.Errorf("cannot decrypt version %d of secret %s: %w", version, name, err)
	}
	err = json.Unmarshal(plaintext, &values)
	return values, err
}

// PullCredentials returns the Docker config.json file in the latest version of a secret.
func (s *Store) PullCredentials(ctx context.Context, name string) ([]byte, error) {
	values, err := s.Read(ctx, workload.SecretSelector{Name: name})
	if err != nil {
		return nil, err
	}
	return values.RegistryCredentials(name)
}

// Set adds a version to a secret, creating the secret if necessary, and deletes versions that are no
// longer retained. It adds nothing if the latest version has the same values. If namespace is not
// empty, an existing secret must be in that namespace.
func (s *Store) Set(ctx context.Context, namespace, name string, values workload.SecretValues, author service.Author) (result Secret, added bool, err error) {
	return s.set(ctx, namespace, name, values, Version{By: author.By, At: author.At})
}

// SetWithRelease is [Store.Set] for values that come with a release of workloads.
func (s *Store) SetWithRelease(ctx context.Context, namespace, name string, values workload.SecretValues, author service.Author) (Secret, bool, error) {
	return s.set(ctx, namespace, name, values, Version{By: author.By, At: author.At, WithRelease: true})
}

func (s *Store) set(ctx context.Context, namespace, name string, values workload.SecretValues, version Version) (result Secret, added bool, err error) {
	if err := values.Validate(); err != nil {
		return Secret{}, false, err
	}
	plaintext, err := json.Marshal(values)
	if err != nil {
		return Secret{}, false, err
	}
	result, err = s.update(ctx, name, func(tx *records.Tx, secret *Secret) error {
		if len(secret.Versions) == 0 {
			secret.Namespace = cmp.Or(namespace, service.DefaultNamespace)
		} else if err := service.CheckSecretNamespace(name, secret.Namespace, namespace); err != nil {
			return err
		}
		// A version that cannot be decrypted is superseded: this is how a lost key is recovered from.
		latest, err := s.decrypt(ctx, name, secret.Latest)
		if added = err != nil || !maps.EqualFunc(latest, values, bytes.Equal); !added {
			return nil
		}
		floor, _, _, err := records.Get(ctx, s.Records, kindFloor, floorKey.Name)
		if err != nil {
			return err
		}
		secret.Latest = max(secret.Latest, floor.Latest) + 1
		key := valuesKey(name, secret.Latest)
		sealed, err := s.Keyring.Seal(ctx, plaintext, []byte(key.String()))
		if err != nil {
			return err
		}
		records.Put(tx, kindValues, key.Name, 0, valuesRecord{Sealed: sealed})
		version.Number, version.Keys = secret.Latest, values.Keys()
		secret.Versions = append(secret.Versions, version)
		return s.prune(ctx, tx, secret)
	})
	return result, added, err
}

// prune deletes the old versions to which no revision refers.
func (s *Store) prune(ctx context.Context, tx *records.Tx, secret *Secret) error {
	if len(secret.Versions) <= RetainedVersions {
		return nil
	}
	users, err := s.freezeUsers(ctx, tx, secret.Name)
	if err != nil {
		return err
	}
	oldestRetained := secret.Versions[len(secret.Versions)-RetainedVersions].Number // numbers may have gaps
	secret.deleteVersions(tx, func(number int) bool {
		used := slices.ContainsFunc(users, func(u User) bool { return u.Version == number })
		return !used && number < oldestRetained
	})
	return nil
}

// Delete deletes all versions of a secret, and returns the stopped revisions that refer to it. It
// returns an [errcode.Conflict] error if the secret has an active user.
func (s *Store) Delete(ctx context.Context, name string) (stopped []User, err error) {
	_, err = s.update(ctx, name, func(tx *records.Tx, secret *Secret) error {
		if len(secret.Versions) == 0 {
			return errcode.New(errcode.NotFound, "", "secret %s not found", name)
		}
		users, err := s.freezeUsers(ctx, tx, name)
		if err != nil {
			return err
		}
		if active := activeNames(users); len(active) > 0 {
			hint := "remove it from its services and wait for their old revisions to stop; " +
				"to list them, run: fairlead status secret/" + name
			refusal := errcode.New(errcode.Conflict, hint, "secret %s is in use by %s", name, strings.Join(active, ", "))
			return &state.InUseError{Refusal: refusal, Object: "secret " + name, Workloads: activeWorkloads(users)}
		}
		stopped, tx.Essential = users, true
		tx.Add(resource.Forget(resource.SecretMember, name))
		secret.deleteVersions(tx, func(int) bool { return true })
		return nil
	})
	return stopped, err
}

// Erase deletes a secret, if it exists, and also its last version number. No revision may refer to it any longer.
func (s *Store) Erase(ctx context.Context, name string) error {
	if _, err := s.Delete(ctx, name); err != nil && !errors.Is(err, errcode.NotFound) {
		return err
	}
	secret, version, err := s.load(ctx, name)
	if err != nil || version == 0 {
		return err
	}
	if len(secret.Versions) > 0 {
		return errcode.New(errcode.Conflict, "try again", "secret %s was set while it was being deleted", name)
	}
	var tx records.Tx
	tx.Essential = true
	tx.Delete(kindSecret, name, version)
	tx.Add(records.Removal(kindUse, name))
	return tx.Commit(ctx, s.Records)
}

func (s *Secret) deleteVersions(tx *records.Tx, match func(number int) bool) {
	var kept []Version
	for _, v := range s.Versions {
		if match(v.Number) {
			tx.Add(records.Removal(kindValues, valuesKey(s.Name, v.Number).Name))
		} else {
			kept = append(kept, v)
		}
	}
	s.Versions = kept
}

// update commits the writes that modify adds, if any, with the modified secret. After a conflict, it
// calls modify again.
func (s *Store) update(ctx context.Context, name string, modify func(*records.Tx, *Secret) error) (Secret, error) {
	for attempt := 1; ; attempt++ {
		secret, recordVersion, err := s.load(ctx, name)
		if err != nil {
			return Secret{}, err
		}
		var tx records.Tx
		if err := modify(&tx, &secret); err != nil || len(tx.Writes) == 0 {
			return secret, err
		}
		records.Put(&tx, kindSecret, name, recordVersion, secret)
		if err := tx.Commit(ctx, s.Records); store.AsConflict(err) == nil || attempt == maxAttempts {
			return secret, err
		}
	}
}

// floorKey names the record above which all new versions are numbered. It exists only after a restore,
// and applies to every secret, because a backup does not list those that were created after it.
var kindFloor = kind.New[floorRecord]("secretfloor")

var floorKey = records.Key(kindFloor, "all")

type floorRecord struct {
	Latest int `json:"latest"`
}

const (
	// restoreGap is how many versions of a secret a restore allows for, besides one per second.
	restoreGap = 1000
	// maxBackupAge keeps a wrong clock from exhausting the API's 32-bit version numbers.
	maxBackupAge = 5 * 365 * 24 * time.Hour
)

// HighestVersion returns the highest version number that d has used or skipped, or zero.
func HighestVersion(d store.Document) int {
	var r floorRecord // a Secret has the same field
	if d.Kind != kindSecret.Name && d.Key != floorKey || json.Unmarshal(d.Body, &r) != nil {
		return 0
	}
	return r.Latest
}

// PrepareRestore writes a record to s that makes new versions skip the numbers that may have been used
// since a backup, because running instances still refer to them. highest is the maximum [HighestVersion]
// in the backup. The gap grows with the backup's age, so that a second restore of the same backup also
// skips the numbers that followed the first.
func PrepareRestore(ctx context.Context, s store.Store, highest int, age time.Duration) error {
	var tx records.Tx
	records.Overwrite(&tx, kindFloor, floorKey.Name, floorRecord{Latest: highest + restoreGap + int(min(max(age, 0), maxBackupAge).Seconds())})
	return tx.Commit(ctx, s)
}
