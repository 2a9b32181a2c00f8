//go:build slow

package restic

import "testing"

func TestArchiveWriter_StoresNoFileAgainBecauseAnotherHasGrown(t *testing.T) {
	t.Parallel()
	r, err := Open(t.Context(), Location{Address: t.TempDir()}, "passphrase", true)
	if err != nil {
		t.Fatal(err)
	}
	store := func(archive []byte) Stored {
		stream, err := r.Create(t.Context(), "volume.tar")
		if err != nil {
			t.Fatal(err)
		}
		w := NewArchiveWriter(stream)
		defer w.Abort()
		if _, err := w.Write(archive); err != nil {
			t.Fatal(err)
		}
		stored, err := w.Commit()
		if err != nil {
			t.Fatal(err)
		}
		return stored
	}
	store(archiveOf(t, 2<<20, 2*separatorSpacing))
	if second := store(archiveOf(t, 2<<20+100<<10, 2*separatorSpacing)); second.Added > 4*minChunkBytes {
		t.Errorf("%d of %d bytes were stored again", second.Added, second.Size)
	}
}
