package carotation

import (
	"errors"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestOpen_BindsStoreToOneAuthority(t *testing.T) {
	s := memory.New(memory.Options{}).Open()
	defer s.Close()
	first, second := t.TempDir(), t.TempDir()
	for i, step := range []struct {
		dir     string
		replace bool
		want    error
	}{
		{first, false, nil},
		{first, false, nil},
		{second, false, errcode.Invalid},
		{second, true, nil},
		{first, false, errcode.Invalid},
	} {
		a, err := OpenCA(t.Context(), s, step.dir, "", step.replace)
		if err == nil {
			err = a.Close()
		}
		if !errors.Is(err, step.want) {
			t.Fatalf("step %d: Open = %v, want %v", i, err, step.want)
		}
	}
}
