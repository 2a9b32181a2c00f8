package backup

import (
	"context"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

// currentFormat reads a backup as if it had the current data format.
type currentFormat struct {
	file *backupfile.File
	// migrated replaces the file's documents. It is nil if those are current, and are then not held in memory.
	migrated *migrate.Result
}

func inCurrentFormat(ctx context.Context, file *backupfile.File) (*currentFormat, error) {
	errCurrent, errRead := errors.New("the format is current"), errors.New("the documents and keys were read")
	// A backup has the only key that its credentials will ever get.
	earlier := migrate.Store{SecretKeyLost: true}
	_, err := file.Read(ctx, backupfile.Visitor{
		Manifest: func(m backupfile.Manifest) error {
			if m.DataFormat == dataformat.Version {
				return errCurrent
			}
			earlier.Format, earlier.Incarnation = m.DataFormat, m.Incarnation
			return nil
		},
		Document: func(d backupfile.Document) error {
			earlier.Documents = append(earlier.Documents, migrate.Document{Kind: d.Kind, Name: d.Name, Version: d.Version, Body: []byte(d.Body)})
			return nil
		},
		Keys: func(k backupfile.Keys) error {
			earlier.SecretKey = k.Secret
			return errRead
		},
	})
	if errors.Is(err, errCurrent) {
		return &currentFormat{file: file}, nil
	}
	if !errors.Is(err, errRead) {
		return nil, err
	}
	migrated, err := migrate.Documents(earlier)
	if err != nil {
		return nil, fmt.Errorf("cannot migrate the backup from data format %d: %w", earlier.Format, err)
	}
	return &currentFormat{file, &migrated}, nil
}

// Read is like [backupfile.File.Read]. The summary describes the file as it is.
func (c *currentFormat) Read(ctx context.Context, v backupfile.Visitor) (backupfile.Summary, error) {
	if c.migrated == nil || v.Document == nil {
		return c.file.Read(ctx, v)
	}
	for _, d := range c.migrated.Documents {
		if err := v.Document(backupfile.Document{Kind: d.Kind, Name: d.Name, Version: d.Version, Body: string(d.Body)}); err != nil {
			return backupfile.Summary{}, err
		}
	}
	v.Document = nil
	return c.file.Read(ctx, v)
}

// Migration returns the conversion of the backup's documents, or nil if they have the current format.
func (r *Restore) Migration() *migrate.Result { return r.file.migrated }
