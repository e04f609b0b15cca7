// A bot on discordgo's defaults, which send zero values for unset fields. bots.py drives it.
package main

import (
	"fmt"
	"net/http"
	"os"
	"sync/atomic"

	dg "github.com/bwmarrin/discordgo"
)

// address sends every request to the server. discordgo has no single base URL to set.
type address string

func (host address) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	request.URL.Scheme, request.URL.Host, request.Host = "http", string(host), ""
	return http.DefaultTransport.RoundTrip(request)
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	channel := os.Getenv("CHANNEL")
	s := must(dg.New("Bot " + os.Getenv("TOKEN")))
	s.Client.Transport = address(os.Getenv("ADDRESS"))
	s.Identify.Intents |= dg.IntentMessageContent

	var resumes atomic.Int32
	s.AddHandler(func(_ *dg.Session, _ *dg.Resumed) {
		must(s.ChannelMessageSend(channel, fmt.Sprint("resumed ", resumes.Add(1))))
	})
	s.AddHandler(func(_ *dg.Session, m *dg.MessageCreate) {
		if !m.Author.Bot {
			must(s.ChannelMessageSendReply(channel, "echo "+m.Content, m.Reference()))
		}
	})
	s.AddHandler(respond)
	check(s.Open())
	check(s.UpdateStatusComplex(dg.UpdateStatusData{}))

	sides := &dg.ApplicationCommandOption{Type: dg.ApplicationCommandOptionInteger, Name: "sides", Description: "Sides"}
	roll := &dg.ApplicationCommand{Name: "roll", Description: "Rolls", Options: []*dg.ApplicationCommandOption{sides}}
	must(s.ApplicationCommandCreate(s.State.User.ID, "", roll))
	write(s, channel)
	manage(s, must(s.Channel(channel)).GuildID)
	must(s.ChannelMessageSend(channel, "ready"))
	select {}
}

func respond(s *dg.Session, i *dg.InteractionCreate) {
	if i.Type == dg.InteractionMessageComponent {
		deferred := dg.InteractionResponseDeferredChannelMessageWithSource
		check(s.InteractionRespond(i.Interaction, &dg.InteractionResponse{Type: deferred, Data: &dg.InteractionResponseData{}}))
		must(s.FollowupMessageCreate(i.Interaction, true, &dg.WebhookParams{Content: "pressed"}))
		return
	}

	button := dg.Button{Label: "Again", CustomID: "again", Emoji: &dg.ComponentEmoji{}}
	menu := dg.SelectMenu{CustomID: "die", Options: []dg.SelectMenuOption{{Label: "Six", Value: "6"}}}
	check(s.InteractionRespond(i.Interaction, &dg.InteractionResponse{
		Type: dg.InteractionResponseChannelMessageWithSource,
		Data: &dg.InteractionResponseData{
			Content: fmt.Sprint(i.Member.User.Username, " rolled ", i.ApplicationCommandData().Options[0].IntValue()),
			Components: []dg.MessageComponent{
				dg.ActionsRow{Components: []dg.MessageComponent{button}},
				dg.ActionsRow{Components: []dg.MessageComponent{menu}},
			},
		},
	}))
}

func write(s *dg.Session, channel string) {
	embed := &dg.MessageEmbed{Title: "Tides", Image: &dg.MessageEmbedImage{}, Author: &dg.MessageEmbedAuthor{}}
	file := &dg.File{Name: "empty.txt", Reader: http.NoBody}
	send := &dg.MessageSend{Embed: embed, File: file, AllowedMentions: &dg.MessageAllowedMentions{}}
	message := must(s.ChannelMessageSendComplex(channel, send))
	must(s.ChannelMessageEditComplex(&dg.MessageEdit{ID: message.ID, Channel: channel, Attachments: &message.Attachments}))
	check(s.MessageReactionAdd(channel, message.ID, "👍"))
	check(s.ChannelMessagePin(channel, message.ID))
	must(s.MessageThreadStart(channel, message.ID, "tides", 0))
	must(s.ThreadStart(channel, "winds", dg.ChannelTypeGuildPublicThread, 0))
	must(s.ChannelMessages(channel, 0, "", "", ""))

	webhook := must(s.WebhookCreate(channel, "CI", ""))
	must(s.WebhookExecute(webhook.ID, webhook.Token, true, &dg.WebhookParams{Content: "passed"}))
}

func manage(s *dg.Session, guild string) {
	channel := must(s.GuildChannelCreate(guild, "crew", dg.ChannelTypeGuildText))
	must(s.ChannelEdit(channel.ID, &dg.ChannelEdit{Topic: "Who sails"}))
	check(s.GuildChannelsReorder(guild, []*dg.Channel{channel}))
	must(s.ChannelInviteCreate(channel.ID, dg.Invite{}))

	role := must(s.GuildRoleCreate(guild, &dg.RoleParams{}))
	must(s.GuildRoleReorder(guild, []*dg.Role{role}))
	check(s.ChannelPermissionSet(channel.ID, role.ID, dg.PermissionOverwriteTypeRole, 0, 0))
	check(s.GuildMemberNickname(guild, "@me", ""))
	must(s.GuildEdit(guild, &dg.GuildParams{Name: "Port"}))
	must(s.GuildMembers(guild, "", 0))
	must(s.Application("@me"))
}
