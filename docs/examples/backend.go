// The backend of the chat in ../guides/webhooks.md: WEBHOOK_SECRET=whsec_... go run backend.go
package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

type object = map[string]any

var key, _ = base64.StdEncoding.DecodeString(strings.TrimPrefix(os.Getenv("WEBHOOK_SECRET"), "whsec_"))
var validID = regexp.MustCompile(`^[\w-]{1,64}$`)
var lock sync.Mutex

type database struct {
	Seq      int64
	Members  map[string]bool
	Messages map[string]string
}

// transaction keeps all data in one file, where you would use a database.
func transaction(change func(*database)) error {
	lock.Lock()
	defer lock.Unlock()
	db := database{Members: map[string]bool{}, Messages: map[string]string{}}
	stored, err := os.ReadFile("chat.json")
	if err == nil {
		err = json.Unmarshal(stored, &db)
	}
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	change(&db)
	stored, _ = json.Marshal(db)
	if err := os.WriteFile("chat.new", stored, 0o600); err != nil {
		return err
	}
	return os.Rename("chat.new", "chat.json")
}

func isSigned(header http.Header, body []byte) bool {
	seconds, _ := strconv.ParseInt(header.Get("webhook-timestamp"), 10, 64)
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%d.%s", header.Get("webhook-id"), seconds, body)
	expected := "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
	for _, given := range strings.Fields(header.Get("webhook-signature")) {
		if hmac.Equal([]byte(given), []byte(expected)) {
			return len(key) > 0 && time.Since(time.Unix(seconds, 0)).Abs() <= 5*time.Minute
		}
	}
	return false
}

func onPresence(data json.RawMessage) error {
	var events []struct {
		Seq                         int64
		Type, Namespace, Room, User string
	}
	if err := json.Unmarshal(data, &events); err != nil {
		return err
	}
	return transaction(func(db *database) {
		for _, event := range events {
			if event.Seq <= db.Seq {
				continue // A repeat.
			}
			db.Seq = event.Seq
			member := fmt.Sprintf("%q %q %q", event.Namespace, event.Room, event.User)
			switch event.Type {
			case "reset":
				db.Members = map[string]bool{}
			case "joined":
				db.Members[member] = true
			case "left":
				delete(db.Members, member)
			}
		}
	})
}

func onEvent(w http.ResponseWriter, data json.RawMessage) error {
	var say struct {
		Event   string
		Session struct{ User, Name string }
		Args    []string
	}
	if json.Unmarshal(data, &say) != nil || say.Event != "say" || len(say.Args) != 2 || !validID.MatchString(say.Args[1]) {
		w.WriteHeader(http.StatusBadRequest)
		return nil
	}
	text, id := say.Args[0], say.Args[1]
	err := transaction(func(db *database) {
		message := say.Session.User + " " + id
		if _, isRepeat := db.Messages[message]; !isRepeat {
			db.Messages[message] = text // Stored once.
		}
	})
	if err != nil {
		return err
	}
	w.Header().Set("Idempotency-Key", id) // Shown once.
	said := object{"name": say.Session.Name, "text": text}
	emit := object{"to": object{"rooms": []string{"lobby"}}, "event": "said", "args": []any{said}}
	return json.NewEncoder(w).Encode(object{"calls": []any{object{"emit": emit}}, "ack": []any{"ok"}})
}

func main() {
	http.HandleFunc("/flotilla", func(w http.ResponseWriter, r *http.Request) {
		var request struct {
			Type string
			Data json.RawMessage
		}
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 4<<20))
		if !isSigned(r.Header, body) || json.Unmarshal(body, &request) != nil {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		if request.Type == "event" {
			err = onEvent(w, request.Data)
		} else if request.Type == "presence" {
			err = onPresence(request.Data)
		}
		if err != nil {
			log.Print(err)
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:8000", nil))
}
