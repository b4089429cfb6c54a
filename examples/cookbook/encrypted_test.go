package cookbook

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// keyring holds AES-256 keys by their id. Rotate a key before it has encrypted 2^32 jobs.
type keyring struct {
	current byte // encrypts new jobs
	keys    map[byte][]byte
}

func (r keyring) cipher(id byte) (cipher.AEAD, error) {
	if len(r.keys[id]) != 32 {
		return nil, fmt.Errorf("encryption key %d is missing or does not have 32 bytes", id)
	}
	block, err := aes.NewCipher(r.keys[id])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// defineEncrypted is like job.Define. A body is the id of its key, followed by the encrypted JSON. It
// decrypts only with the same name, so keep passing the old one to Seal and Open after a rename.
func defineEncrypted[T any](name string, ring keyring, settings ...job.Setting) *job.Type[T] {
	encrypt := func(args T) ([]byte, error) {
		plain, err := json.Marshal(args)
		if err != nil {
			return nil, err
		}
		aead, err := ring.cipher(ring.current)
		if err != nil {
			return nil, err
		}
		return aead.Seal([]byte{ring.current}, nil, plain, []byte(name)), nil
	}
	decrypt := func(body []byte) (args T, err error) {
		if len(body) == 0 {
			return args, errors.New("the body is empty")
		}
		aead, err := ring.cipher(body[0])
		if err != nil {
			return args, err
		}
		plain, err := aead.Open(nil, nil, body[1:], []byte(name))
		if err != nil {
			return args, err
		}
		if json.Unmarshal(plain, &args) != nil { // its error may quote the arguments, and errors are stored
			return args, errors.New("the decrypted JSON does not fit the type")
		}
		return args, nil
	}
	codec := job.Codec[T]{ContentType: "application/octet-stream", Marshal: encrypt, Unmarshal: decrypt}
	return job.DefineWith(name, codec, settings...)
}

func TestJob_EncryptedArgumentsWithKeyRotation(t *testing.T) {
	ctx := t.Context()
	oldKey := make([]byte, 32) // in your service: from a secret store
	newKey := make([]byte, 32)
	rand.Read(oldKey)
	rand.Read(newKey)
	type patient struct{ Name string }
	remind := func(ring keyring) *job.Type[patient] { return defineEncrypted[patient]("remind", ring) }
	before := remind(keyring{current: 1, keys: map[byte][]byte{1: oldKey}})
	rotated := remind(keyring{current: 2, keys: map[byte][]byte{1: oldKey, 2: newKey}})

	db, err := sqlite.Open(t.TempDir()+"/app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	a := app.New(db, app.Config{})
	require.NoError(t, a.Migrate(ctx))
	reminders := a.Queue("reminders", 1)
	oldID, err := before.Enqueue(ctx, reminders, patient{"Ann Miller"}, job.Key("patient-7"))
	require.NoError(t, err)
	newID, err := rotated.Enqueue(ctx, reminders, patient{"Bob Turner"})
	require.NoError(t, err)
	early := remind(keyring{current: 3, keys: map[byte][]byte{3: newKey}}) // the workers lack this id
	earlyID, err := early.Enqueue(ctx, reminders, patient{"Cleo Stone"})
	require.NoError(t, err)

	rotated.Work(a.Router, func(ctx context.Context, p patient, _ *settle.Delivery) error {
		return job.SetResult(ctx, p.Name[:3])
	})
	go a.Run(ctx)
	defer a.Runtime.Shutdown(ctx)
	for id, want := range map[string]string{oldID: "Ann", newID: "Bob"} {
		got, err := job.Wait[string](ctx, reminders, id)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}

	stored, err := reminders.Job(ctx, oldID, "")
	require.NoError(t, err)
	require.NotContains(t, string(stored.Message.Body), "Ann Miller")
	require.Equal(t, "patient-7", stored.Message.Key) // only the arguments are encrypted
	require.JSONEq(t, `"Ann"`, string(stored.Result))

	_, err = job.Wait[string](ctx, reminders, earlyID)
	require.Error(t, err)
	dead, err := deadletter.Get(ctx, reminders.DeadLetters("reminders.dead"), earlyID)
	require.NoError(t, err)
	require.Contains(t, dead.Cause, "encryption key 3 is missing") // add the key, then redrive the job
}
