package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/runtime"
	cbor "k8s.io/apimachinery/pkg/runtime/serializer/cbor/direct"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
)

// cborPrefix begins a custom resource if the API server runs with the feature CBORServingAndStorage.
var cborPrefix = []byte{0xd9, 0xd9, 0xf7}

// decoded is the answer for one value. Exactly one field is set.
type decoded struct {
	Object any    `json:"object,omitempty"`
	Error  string `json:"error,omitempty"`
}

// decodeCommand lets `ktcw-vm etcd show` and `ktcw-vm trace` read etcd's values without an API server.
func decodeCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "decode",
		Short: "Turn values from etcd into lines of JSON; each value follows its length, as four big-endian bytes",
		RunE: func(*cobra.Command, []string) error {
			return decodeAll(bufio.NewReader(os.Stdin), os.Stdout)
		},
	}
}

// decodeAll answers each value at once, so that the caller can keep one process for a whole watch.
func decodeAll(values io.Reader, answers io.Writer) error {
	for {
		var length uint32
		if err := binary.Read(values, binary.BigEndian, &length); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		value := make([]byte, length)
		if _, err := io.ReadFull(values, value); err != nil {
			return err
		}
		object, err := decode(value)
		answer := decoded{Object: object}
		if err != nil {
			answer = decoded{Error: err.Error()}
		}
		if err := json.NewEncoder(answers).Encode(answer); err != nil {
			return err
		}
	}
}

// decode returns the object as it is stored: in its storage version, and without the defaults that the API server adds when it reads.
func decode(value []byte) (any, error) {
	if bytes.HasPrefix(value, cborPrefix) {
		var object map[string]any
		err := cbor.Unmarshal(value, &object)
		return object, err
	}
	var unknown error
	for _, scheme := range schemes {
		object, kind, err := protobuf.NewSerializer(scheme, scheme).Decode(value, nil, nil)
		if runtime.IsNotRegisteredError(err) {
			unknown = err
			continue
		}
		if err != nil {
			return nil, err
		}
		object.GetObjectKind().SetGroupVersionKind(*kind)
		return object, nil
	}
	return nil, unknown
}
