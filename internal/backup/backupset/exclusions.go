package backupset

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// CheckExclusions returns an error unless each name is that of one of the volumes.
func CheckExclusions(names, volumes []string) error {
	for _, name := range names {
		if slices.Contains(volumes, name) {
			continue
		}
		hint := "to list volumes, run: fairlead volume list"
		if i := slices.IndexFunc(volumes, func(v string) bool { return strings.HasSuffix(v, "-"+name) }); i >= 0 {
			hint = "use its full name, such as " + volumes[i]
		}
		return errcode.New(errcode.Invalid, hint, "cannot exclude %q: no volume has that name", name)
	}
	return nil
}
