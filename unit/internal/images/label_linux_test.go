package images

import (
	"slices"
	"testing"
)

func TestTheStageOfTheImageDeclaresTheCharactersOfItsLabels(t *testing.T) {
	const first, second, declared = "FROM a \\\n  as One\r", "\nFROM one AS two\nRUN true", "\nARG strake_character_24\nARG strake_character_a"
	for target, want := range map[string]string{"one": first + declared + second, "two": first + "\nFROM one AS two" + declared + "\nRUN true", "": first + second + declared} {
		dockerfile, flags := protectLabels([]byte(first+second), []string{"--target=" + target, "--label=a=$é\n", "--build-arg=B=$C"})
		wantFlags := []string{
			"--label=a=${strake_character_24}é${strake_character_a}", "--build-arg=B=$C",
			"--build-arg=strake_character_24=$", "--build-arg=strake_character_a=\n",
		}
		if string(dockerfile) != want || !slices.Equal(flags[1:], wantFlags) {
			t.Errorf("target %q: got %q and %q, want %q and %q", target, dockerfile, flags[1:], want, wantFlags)
		}
	}
}
