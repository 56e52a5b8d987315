# What a model behind the chat API is asked about a clip, by name. A job may name one of these, or hold a text of its own
# (`models.chat.prompts`). A caption records a hash of what was asked, so a change here has captions written anew.

picture: >-
  Describe this picture in one plain sentence of at most 25 words: who or what is in it, and where. Name only what can be
  seen. Begin with the subject, not with "The picture shows".

motion: >-
  These are frames of one video clip, in order. Say in one or two plain sentences what moves, how and in which direction,
  and how the camera moves, if it does. Leave out what stays as it is. Begin with the subject, not with "The video shows".

short: >-
  These are frames of one video clip, in order. Describe the clip in one plain sentence of at most 25 words: who or what
  is in it, what happens, and where. Name only what can be seen. Begin with the subject, not with "The video shows".

long: >-
  These are frames of one video clip, in order. Describe the clip in one paragraph of 60 to 120 words: the subjects and
  how they look, what they do from beginning to end, the place, the light, the style of the picture, and how the camera
  moves. Name only what can be seen, do not guess at names, sounds or feelings, and do not number the frames. Begin with
  the subject, not with "The video shows".

merge: >-
  Merge the two captions of a video clip into one sentence that keeps the facts of both. Add nothing. Answer with the
  sentence alone.
